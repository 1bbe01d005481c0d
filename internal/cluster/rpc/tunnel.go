package rpc

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// TunnelDials bounds the concurrent calls of Tunnel for one peer. More could use up the handshakes that the
	// peer allows this machine, and keep its links out.
	TunnelDials = maxHandshakesFrom / 4
	// tunnelGrace is the least time for which tunnels outlive the call link to their peer, which a short stall already ends.
	tunnelGrace = 3 * time.Second
	// tunnelProbes is how many TCP keep-alive probes may go unanswered. It is the kernel's maximum, about half an hour.
	tunnelProbes = 127
)

// tunnelPermit is the name under which Config.Permit decides on tunnels.
const tunnelPermit = "tunnel"

// TunnelKind selects a tunnel's handler. It is the first byte that the dialling node sends.
type TunnelKind uint8

// The kinds of tunnel.
const (
	ServiceTunnel TunnelKind = iota
	SocketTunnel
	SiteTunnel
	numTunnelKinds
)

// HandleTunnel makes h serve the tunnels of one kind that peers open. A tunnel is closed when h returns.
func (e *Endpoint) HandleTunnel(kind TunnelKind, h StreamHandler) {
	e.hmu.Lock()
	e.tunnel[kind] = h
	e.hmu.Unlock()
}

// Tunnel opens a connection to another storage node's tunnel handler. It has no half close, and io.EOF may mean
// that it broke. A handshake that has begun outlasts ctx, by at most two seconds.
func (e *Endpoint) Tunnel(ctx context.Context, to ids.Node, kind TunnelKind) (net.Conn, error) {
	calls, err := e.peer(to).lanes[laneCall].get(ctx) // fails quickly for a dead peer, and finds the address
	if err != nil {
		return nil, err
	}
	l, _, err := e.connect(to, []string{calls.addr}, laneTunnel, 0)
	if err != nil {
		return nil, err
	}
	l.cancel(nil) // only its connection is used
	if _, err := l.conn.Write([]byte{byte(kind)}); err != nil {
		l.raw.Conn.Close()
		return nil, lost(to, err)
	}
	return e.newTunnel(to, l.raw, l.conn), nil
}

func (e *Endpoint) serveTunnel(p pki.Peer, raw *rawConn, conn net.Conn, known func()) {
	e.hmu.RLock()
	handlers := e.tunnel
	e.hmu.RUnlock()
	if e.cfg.Permit(p, tunnelPermit) != nil || !slices.ContainsFunc(handlers[:], func(h StreamHandler) bool { return h != nil }) {
		e.count.refused.Add(1)
		return
	}
	if wire.WriteFrame(conn, frameHello, wire.MustMarshal(hello{Node: e.cfg.Self, Version: version}), nil) != nil {
		return
	}
	var kind [1]byte
	if _, err := io.ReadFull(conn, kind[:]); err != nil || int(kind[0]) >= len(handlers) || handlers[kind[0]] == nil {
		return
	}
	known()
	raw.SetDeadline(time.Time{})
	t := e.newTunnel(p.Node, raw, conn)
	defer t.Close()
	handlers[kind[0]](e.ctx, p.Node, t)
}

// tunnels are the open tunnels to and from one peer.
type tunnels struct {
	mu   sync.Mutex
	open map[*rawConn]bool // nil unless watchTunnels runs
}

type tunnel struct {
	net.Conn // TLS
	raw      *rawConn
	close    func() error
}

// tlsRecord is the most bytes that TLS puts into one record.
const tlsRecord = 16 << 10

var tunnelWriters = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, bulkBuffer) }}

// Write borrows a buffer for several records, which would take a system call each. Calls must not overlap.
func (t *tunnel) Write(p []byte) (int, error) {
	if len(p) <= tlsRecord {
		return t.Conn.Write(p)
	}
	w := tunnelWriters.Get().(*bufio.Writer)
	defer tunnelWriters.Put(w)
	w.Reset(t.raw.Conn)
	t.raw.mu.Lock()
	own := t.raw.w
	t.raw.w, t.raw.held = w, true
	t.raw.mu.Unlock()
	n, err := t.Conn.Write(p)
	t.raw.mu.Lock()
	defer t.raw.mu.Unlock()
	t.raw.w, t.raw.held = own, false
	return n, cmp.Or(err, w.Flush())
}

// Close does not send TLS's alert, which would wait for a peer that reads nothing.
func (t *tunnel) Close() error { return t.close() }

func (e *Endpoint) newTunnel(n ids.Node, raw *rawConn, conn net.Conn) *tunnel {
	if raw.r.Buffered() == 0 { // there may be thousands, and TLS has buffers of its own
		raw.r, raw.w = bufio.NewReaderSize(raw.Conn, 1), bufio.NewWriterSize(raw.Conn, 1)
	}
	raw.control(func(fd int) { unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, tunnelProbes) })
	ts := &e.peer(n).tunnels
	ts.mu.Lock()
	first := ts.open == nil
	if first {
		ts.open = map[*rawConn]bool{}
	}
	ts.open[raw] = true
	ts.mu.Unlock()
	if first && !e.spawn(func() { e.watchTunnels(n) }) {
		ts.retire(true)
	}
	e.tunnels.Add(1)
	return &tunnel{conn, raw, sync.OnceValue(func() error {
		e.tunnels.Add(-1)
		ts.mu.Lock()
		delete(ts.open, raw)
		ts.mu.Unlock()
		return raw.Conn.Close()
	})}
}

// watchTunnels keeps a call link to a peer that has tunnels, and closes them if it cannot for the patience. The link's
// pings and checks of the certificate thus cover the tunnels, which have none of their own.
func (e *Endpoint) watchTunnels(n ids.Node) {
	p := e.peer(n)
	calls := p.lanes[laneCall]
	var last *link
	for without := time.Duration(0); ; { // counted in ticks, so that a stall of this process does not count
		running := clock.Sleep(e.ctx, watchTick)
		calls.mu.Lock()
		if without += watchTick; calls.link != nil && calls.link.alive() {
			without, last = 0, calls.link
			last.tunnelled.Store(true)
		} else {
			calls.dialLocked()
		}
		calls.mu.Unlock()
		overdue := without >= tunnelGrace && (without >= e.cfg.Patience() || last != nil && e.ended(last))
		if p.tunnels.retire(!running || overdue || !e.cfg.Allowed(pki.Peer{Node: n})) {
			return
		}
	}
}

// retire reports whether no tunnel is left to watch. With force, it closes them.
func (ts *tunnels) retire(force bool) bool {
	ts.mu.Lock()
	open := ts.open
	if len(open) > 0 && !force {
		ts.mu.Unlock()
		return false
	}
	ts.open = nil
	ts.mu.Unlock()
	for raw := range open {
		raw.Conn.Close()
	}
	return true
}
