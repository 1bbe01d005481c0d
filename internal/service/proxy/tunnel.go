package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
)

const (
	// maxIdleTunnels bounds the tunnels to one node that wait for their next connection.
	maxIdleTunnels = 128
	// idleTunnelLimit is how long they wait. The other node closes them after twice that.
	idleTunnelLimit = 30 * time.Second
	// finishWait is how long a replica gets to answer an end of file with its own, so that the tunnel can be reused.
	finishWait = 20 * time.Millisecond
)

// A tunnel carries one connection between two nodes. Each direction is a sequence of chunks with their lengths, and a
// length of 0 closes it. Once both are closed, the TLS connection can carry another. Any other end is a reset.
// A marker suspends a direction; see resumable.
type tunnel struct {
	net.Conn
	released func(reusable bool)

	head            [headroom]byte
	left            uint32 // bytes of the chunk that is being read
	gotEOF, sentEOF bool
}

// marker is the length that suspends a direction.
const marker = math.MaxUint32

var errSuspended = errors.New("the connection is suspended")

func (t *tunnel) Read(p []byte) (n int, err error) {
	if t.left == 0 && !t.gotEOF {
		if _, err = io.ReadFull(t.Conn, t.head[:]); err == nil {
			t.left = binary.BigEndian.Uint32(t.head[:])
			t.gotEOF = t.left == 0
		}
		if t.left == marker {
			t.left = 0
			return 0, errSuspended
		}
	}
	if t.gotEOF {
		return 0, io.EOF
	}
	if err == nil { // the sender had the whole chunk, so waiting for it delays nothing
		n, err = io.ReadFull(t.Conn, p[:min(uint32(len(p)), t.left)])
		t.left -= uint32(n)
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func (t *tunnel) send(b []byte) (int, error) {
	if t.sentEOF { // the other node would take it for a request
		return 0, net.ErrClosed
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-headroom))
	if _, err := t.Write(b); err != nil { // TLS allows no further write
		return 0, err
	}
	return len(b) - headroom, nil
}

func (t *tunnel) sendMarker() error {
	_, err := t.Write(binary.BigEndian.AppendUint32(nil, marker))
	return err
}

func (t *tunnel) CloseWrite() error {
	if t.sentEOF {
		return nil
	}
	_, err := t.send(make([]byte, headroom))
	t.sentEOF = true
	return err
}

// finishTunnel closes a connection to another node that nobody reads any more, and reports whether that node has closed it too.
func finishTunnel(e end) bool {
	if e.SetDeadline(time.Now().Add(attemptLimit)); e.CloseWrite() != nil {
		return false
	}
	e.SetDeadline(time.Now().Add(finishWait))
	_, err := e.Read(make([]byte, 1))
	return err == io.EOF
}

func (t *tunnel) release(clean bool) {
	reusable := clean && t.gotEOF && t.sentEOF
	if !reusable {
		t.Close()
	}
	t.released(reusable)
}

// A pool keeps the idle tunnels to one node, because a TLS handshake costs many times as much as a connection.
type pool struct {
	idle    chan idleTunnel
	dialing chan struct{}
}

type idleTunnel struct {
	net.Conn
	since time.Time
}

func (p *Proxy) pool(n ids.Node) *pool {
	v, ok := p.pools.Load(n)
	if !ok {
		v, _ = p.pools.LoadOrStore(n, &pool{make(chan idleTunnel, maxIdleTunnels), make(chan struct{}, rpc.TunnelDials)})
	}
	return v.(*pool)
}

func (pl *pool) put(t idleTunnel) {
	select {
	case pl.idle <- t:
	default:
		t.Close()
	}
}

// get returns an idle tunnel if there is one, and otherwise whichever comes first.
func (pl *pool) get(ctx context.Context, ep *rpc.Endpoint, n ids.Node) (c net.Conn, reused bool, err error) {
	select {
	case t := <-pl.idle:
		return t.Conn, true, nil
	default:
	}
	select {
	case t := <-pl.idle:
		return t.Conn, true, nil
	case pl.dialing <- struct{}{}:
		defer func() { <-pl.dialing }()
		c, err = ep.Tunnel(ctx, n, rpc.ServiceTunnel)
		return c, false, err
	case <-ctx.Done():
		return nil, false, ctx.Err()
	}
}

// dial opens a tunnel that is known to work.
func (pl *pool) dial(ctx context.Context, ep *rpc.Endpoint, n ids.Node) (net.Conn, error) {
	select {
	case pl.dialing <- struct{}{}:
		defer func() { <-pl.dialing }()
		return ep.Tunnel(ctx, n, rpc.ServiceTunnel)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// closeIdleTunnels closes those that have waited too long, or all.
func (p *Proxy) closeIdleTunnels(all bool) {
	for _, v := range p.pools.Range {
		pl := v.(*pool)
		for range len(pl.idle) {
			select {
			case t := <-pl.idle:
				if all || time.Since(t.since) > idleTunnelLimit {
					t.Close()
				} else {
					pl.put(t)
				}
			default:
			}
		}
	}
}

// dialRemote returns a connection that a replica of another node has accepted. ctx has a deadline.
func (p *Proxy) dialRemote(ctx context.Context, node ids.Node, req request) (end, error) {
	req.resumable = true
	t, id, err := p.openTunnel(ctx, node, req)
	if err != nil {
		return nil, err
	}
	return p.newResumable(resumeKey{node, true, id}, t), nil
}

// openTunnel returns a tunnel in which a node has accepted a request, with the connection's ID.
// ctx has a deadline.
func (p *Proxy) openTunnel(ctx context.Context, node ids.Node, req request) (_ *tunnel, id resumeID, _ error) {
	pl, request := p.pool(node), req.append(make([]byte, 0, requestSize))
	deadline, _ := ctx.Deadline()
	for time.Now().Before(deadline) {
		c, reused, err := pl.get(ctx, p.cfg.RPC, node)
		if err != nil {
			return nil, id, err
		}
		c.SetDeadline(deadline)
		var a answer
		if _, err = c.Write(request); err == nil {
			a, id, err = readAnswer(c)
		}
		if err != nil {
			if c.Close(); reused { // the node may have restarted since
				continue
			}
			return nil, id, err
		}
		c.SetDeadline(time.Time{})
		released := func(reusable bool) {
			if reusable {
				pl.put(idleTunnel{c, time.Now()})
			}
		}
		if a != accepted {
			released(true)
			return nil, id, a
		}
		return &tunnel{Conn: c, released: released}, id, nil
	}
	return nil, id, errs.E(errs.Timeout, "", node.String(), "no answer in time")
}
