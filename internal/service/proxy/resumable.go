package proxy

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
)

const (
	// suspendLimit bounds the exchange of a tunnel's last bytes with a node that is slow, but not down. The restarting node's
	// other connections wait meanwhile, and its announcement must not expire (restarts.Grace).
	suspendLimit = 15 * time.Second
	// downCheckEvery is how often that exchange asks whether the other node is down. A node that has just returned can
	// still count as down, so the first check must leave it time to answer.
	downCheckEvery = 2 * time.Second
	// maxBacklog bounds the bytes that a node holds for all suspended connections whose receivers are slow. The kernel
	// held the same bytes before. A connection that would exceed it is reset.
	maxBacklog = 512 << 20
)

// resumeKey identifies a resumable connection on one of its two nodes.
type resumeKey struct {
	node    ids.Node // the other node
	dialled bool     // this is the client's node, which opens the tunnels
	id      resumeID
}

// resumeID is chosen at random by the replica's node, anew for each tunnel. A client's node that has missed a tunnel has
// also missed the bytes in it, and its outdated ID keeps it from continuing after that gap.
type resumeID [16]byte

func newResumeID() (id resumeID) {
	rand.Read(id[:])
	return id
}

// A resumable is a connection between two nodes that can continue in another tunnel. TLS state cannot pass to the next
// daemon, so a daemon that restarts suspends the connection: both nodes end their direction of the tunnel with a marker,
// and read up to the other's marker. No byte is then under way, and none needs to be acknowledged or sent again. Reads and
// writes wait while the connection is suspended.
//
// The locks are taken in the order of the fields.
type resumable struct {
	proxy *Proxy
	key   resumeKey // its id changes under switching

	switching sync.Mutex // held while the connection gets or gives up a tunnel

	reading sync.Mutex
	in      *tunnel // nil from the other node's marker on
	backlog []byte  // received during a suspension, and not read yet
	charged int64   // of maxBacklog
	gotEOF  bool

	writing sync.Mutex
	out     *tunnel // nil from this node's marker on
	sentEOF bool

	mu              sync.Mutex
	tunnel          *tunnel // nil while the connection is suspended
	closed          bool
	readBy, writeBy time.Time
	changed         notify.Broadcast
}

// newResumable registers a connection. Without a tunnel it is suspended.
func (p *Proxy) newResumable(key resumeKey, t *tunnel) *resumable {
	r := &resumable{proxy: p, key: key, in: t, out: t, tunnel: t}
	p.resumables.Store(key, r)
	return r
}

func (r *resumable) Read(p []byte) (n int, err error) {
	err = r.unlessSuspended(&r.readBy, func() error {
		r.reading.Lock()
		defer r.reading.Unlock()
		if len(r.backlog) == 0 {
			n, err = r.receive(p)
			return err
		}
		n = copy(p, r.backlog)
		if r.backlog = r.backlog[n:]; len(r.backlog) == 0 {
			r.dropBacklog()
		}
		return nil
	})
	return n, err
}

// receive reads from the tunnel. The caller holds reading.
func (r *resumable) receive(p []byte) (int, error) {
	if r.gotEOF {
		return 0, io.EOF
	} else if r.in == nil {
		return 0, errSuspended
	}
	n, err := r.in.Read(p)
	if r.gotEOF = err == io.EOF; err == errSuspended {
		r.in = nil
		go r.suspend() // the other node waits for this one's marker
	}
	return n, err
}

func (r *resumable) dropBacklog() {
	r.proxy.backlog.Add(-r.charged)
	r.backlog, r.charged = nil, 0
}

func (r *resumable) send(b []byte) (n int, err error) {
	err = r.write(func(t *tunnel) error {
		n, err = t.send(b)
		return err
	})
	return n, err
}

func (r *resumable) CloseWrite() error {
	return r.write(func(t *tunnel) error {
		err := t.CloseWrite()
		r.sentEOF = err == nil
		return err
	})
}

// ended stands for a tunnel whose outgoing direction is closed. Nothing changes it.
var ended = &tunnel{sentEOF: true}

func (r *resumable) write(do func(*tunnel) error) error {
	return r.unlessSuspended(&r.writeBy, func() error {
		r.writing.Lock()
		defer r.writing.Unlock()
		if r.sentEOF {
			return do(ended)
		} else if r.out == nil {
			return errSuspended
		}
		return do(r.out)
	})
}

// unlessSuspended repeats try until its error is not errSuspended, or the deadline has passed.
func (r *resumable) unlessSuspended(deadline *time.Time, try func() error) error {
	err := try()
	for err == errSuspended {
		changed := r.changed.Wait()
		if err = try(); err != errSuspended {
			break
		}
		r.mu.Lock()
		closed, by := r.closed, *deadline
		r.mu.Unlock()
		var expired <-chan time.Time
		if closed {
			return net.ErrClosed
		} else if !by.IsZero() {
			expired = time.After(time.Until(by))
		}
		select {
		case <-changed:
		case <-expired:
			return os.ErrDeadlineExceeded
		}
	}
	return err
}

// update changes the fields under mu, and applies them to the tunnel and to the calls that wait.
func (r *resumable) update(change func()) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.changed.Notify()
	if change(); r.tunnel == nil {
		return nil
	} else if r.closed {
		return r.tunnel.Close()
	}
	return cmp.Or(r.tunnel.SetReadDeadline(r.readBy), r.tunnel.SetWriteDeadline(r.writeBy))
}

func (r *resumable) Close() error { return r.update(func() { r.closed = true }) }

func (r *resumable) SetDeadline(t time.Time) error {
	return r.update(func() { r.readBy, r.writeBy = t, t })
}

func (r *resumable) SetReadDeadline(t time.Time) error  { return r.update(func() { r.readBy = t }) }
func (r *resumable) SetWriteDeadline(t time.Time) error { return r.update(func() { r.writeBy = t }) }

// state returns the current tunnel, if there is one.
func (r *resumable) state() (t *tunnel, closed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.tunnel, r.closed
}

// suspend returns when the connection has no tunnel, and reports whether it can be resumed or has ended cleanly.
func (r *resumable) suspend() bool {
	r.switching.Lock()
	defer r.switching.Unlock()
	t, closed := r.state()
	if t == nil || closed {
		return !closed
	}
	exchange, exchanged := context.WithTimeout(context.Background(), suspendLimit)
	go r.closeIfStuck(exchange, r.key.node)
	sent := make(chan error, 1)
	go func() { sent <- r.endSending() }() // a send that is under way waits until the other node reads
	err := errors.Join(r.endReceiving(), <-sent)
	exchanged()
	r.update(func() {
		r.tunnel, r.closed = nil, r.closed || err != nil
		closed = r.closed
	})
	t.release(false)
	if !closed && !r.complete() {
		go r.proxy.awaitResumption(r)
	}
	return !closed
}

// closeIfStuck resets the connection if peer is down or the exchange of markers expires. It returns when that is cancelled.
func (r *resumable) closeIfStuck(exchange context.Context, peer ids.Node) {
	for clock.Sleep(exchange, downCheckEvery) && !r.proxy.cfg.Down(peer) {
	}
	if !errors.Is(exchange.Err(), context.Canceled) {
		r.Close()
	}
}

// endSending sends the marker, unless an end of file has closed this direction.
func (r *resumable) endSending() error {
	r.writing.Lock()
	defer r.writing.Unlock()
	t := r.out
	if r.out = nil; r.sentEOF {
		return nil
	}
	return t.sendMarker()
}

// endReceiving reads the rest of the tunnel into the backlog.
func (r *resumable) endReceiving() error {
	r.reading.Lock()
	defer r.reading.Unlock()
	t := r.in
	for r.in = nil; t != nil && !r.gotEOF; {
		buf := slices.Grow(r.backlog, smallBuffer)
		n, err := t.Read(buf[len(buf):cap(buf)])
		if n > 0 { // an idle connection keeps no buffer
			r.backlog, r.charged = buf[:len(buf)+n], r.charged+int64(n)
			if r.proxy.backlog.Add(int64(n)) > maxBacklog {
				return errors.New("too much data is under way")
			}
		}
		if r.gotEOF = err == io.EOF; err == errSuspended {
			break
		} else if err != nil && !r.gotEOF {
			return err
		}
	}
	return nil
}

// complete reports whether both directions of a suspended connection have ended, so that it needs no further tunnel.
// Both nodes come to the same answer.
func (r *resumable) complete() bool {
	r.reading.Lock()
	defer r.reading.Unlock()
	r.writing.Lock()
	defer r.writing.Unlock()
	return r.gotEOF && r.sentEOF
}

// changeID registers the connection under the ID of its next tunnel. The caller holds switching.
func (r *resumable) changeID(id resumeID) {
	r.proxy.resumables.CompareAndDelete(r.key, r)
	r.key.id = id
	r.proxy.resumables.Store(r.key, r)
}

// acceptTunnel sends the connection's ID to the client's node, and then uses t. The caller holds switching.
func (r *resumable) acceptTunnel(t *tunnel) error {
	_, err := t.Write(append([]byte{byte(accepted)}, r.key.id[:]...))
	r.resume(t)
	return err
}

// resume continues a suspended connection in t. The caller holds switching.
func (r *resumable) resume(t *tunnel) {
	r.reading.Lock()
	defer r.reading.Unlock()
	r.writing.Lock()
	defer r.writing.Unlock()
	t.gotEOF, t.sentEOF = r.gotEOF, r.sentEOF
	r.in, r.out = t, t
	r.update(func() { r.tunnel = t })
}

func (r *resumable) release(clean bool) {
	if !clean {
		r.Close() // or a suspension would be awaited
	}
	r.switching.Lock()
	defer r.switching.Unlock()
	r.proxy.resumables.CompareAndDelete(r.key, r)
	r.reading.Lock()
	r.dropBacklog()
	r.reading.Unlock()
	var t *tunnel
	r.update(func() {
		t, clean = r.tunnel, clean && !r.closed
		r.tunnel, r.closed = nil, true
	})
	if t != nil {
		t.release(clean)
	}
}
