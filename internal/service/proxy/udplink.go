package proxy

import (
	"context"
	"encoding/binary"
	"io"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/job/jobnet"
)

// A frame is a datagram between two nodes.
type frame struct {
	kind    byte
	flow    uint64
	request // zero on the way to the client
	data    []byte
}

// The kinds of frames.
const (
	toReplica byte = iota
	toClient
	returned // the replica does not serve, so the client's node tries another
)

const (
	// frameHeader is the size in bytes of a frame without its data: kind, flow, length and request.
	frameHeader = 1 + 8 + 2 + requestSize
	// maxQueued bounds the bytes that wait for a link. Further datagrams are dropped.
	maxQueued = 1 << 20
)

func (f frame) append(b []byte) []byte {
	b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint64(append(b, f.kind), f.flow), uint16(len(f.data)))
	return append(f.request.append(b), f.data...)
}

func readFrame(r io.Reader, buf *[maxDatagram]byte) (frame, error) {
	if _, err := io.ReadFull(r, buf[:frameHeader]); err != nil {
		return frame{}, err
	}
	f := frame{buf[0], binary.BigEndian.Uint64(buf[1:]), parseRequest([requestSize]byte(buf[11:])), buf[:binary.BigEndian.Uint16(buf[9:])]}
	if f.kind > returned || f.kind == toReplica && !f.UDP {
		return f, errs.E(errs.Corrupt, "read a datagram", "", "invalid header")
	}
	_, err := io.ReadFull(r, f.data)
	return f, err
}

// A link is the tunnel that carries all frames to one node. A tunnel for each flow would cost a TLS handshake for
// each DNS query.
type link struct {
	queued []byte // guarded by datagrams.state
	wake   notify.Signal
	cancel func()
}

// post never waits.
func (d *datagrams) post(to ids.Node, f frame) {
	if to == d.self {
		d.receive(to, f)
		return
	}
	d.state.Lock()
	defer d.state.Unlock()
	l := d.links[to]
	if d.stopped || l != nil && len(l.queued) > maxQueued {
		d.dropped.Add(1)
		return
	}
	if l == nil {
		ctx, cancel := context.WithCancel(context.Background())
		l = &link{queued: request{Call: jobnet.Call{UDP: true}}.append(nil), wake: notify.NewSignal(), cancel: cancel}
		d.links[to] = l
		d.readers.Go(func() {
			defer cancel()
			d.carry(ctx, to, l)
			d.state.Lock()
			defer d.state.Unlock()
			delete(d.links, to)
		})
	}
	l.queued = f.append(l.queued)
	l.wake.Notify()
}

// carry sends a link's frames until it fails or becomes idle.
func (d *datagrams) carry(ctx context.Context, to ids.Node, l *link) {
	limited, cancel := context.WithTimeout(ctx, attemptLimit)
	c, err := d.pool(to).dial(limited, d.cfg.RPC, to)
	if cancel(); err != nil {
		clock.Sleep(ctx, retryAfter)
		return
	}
	context.AfterFunc(ctx, func() { c.Close() })
	d.readers.Go(func() {
		io.Copy(io.Discard, c) // ends when the node restarts
		l.cancel()
	})
	var batch []byte
	for idle := time.NewTimer(flowIdle); err == nil; idle.Reset(flowIdle) {
		select {
		case <-l.wake:
		case <-idle.C:
			return
		case <-ctx.Done():
			return
		}
		d.state.Lock()
		batch, l.queued = l.queued, batch[:0]
		d.state.Unlock()
		_, err = c.Write(batch)
	}
}

// serveLink handles another node's frames until its link ends.
func (d *datagrams) serveLink(from ids.Node, c io.Reader) {
	for buf := new([maxDatagram]byte); ; {
		f, err := readFrame(c, buf)
		if err != nil {
			return
		}
		d.receive(from, f)
	}
}
