package memcluster

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// defaultLatency is the one-way delay of a local network.
const defaultLatency = 200 * time.Microsecond

// Network connects machines as TCP does: a cut delays bytes until it has healed, and loses none.
type Network struct {
	mu        sync.Mutex // guards all parts of the network
	changed   sync.Cond  // of the routes and listeners
	cuts      map[route]int
	delays    map[netip.Addr]time.Duration
	off       map[netip.Addr]bool // machines without power
	listeners map[netip.AddrPort]*listener
	conns     map[*conn]bool
	lastPort  uint16
}

type route struct{ from, to netip.Addr }

func newNetwork() *Network {
	n := &Network{cuts: map[route]int{}, delays: map[netip.Addr]time.Duration{}, off: map[netip.Addr]bool{},
		listeners: map[netip.AddrPort]*listener{}, conns: map[*conn]bool{}}
	n.changed.L = &n.mu
	return n
}

// Block stops all that one machine sends to another, until heal is called. Blocks may overlap.
func (n *Network) Block(from, to *Machine) (heal func()) {
	r := route{from.addr, to.addr}
	n.change(func() { n.cuts[r]++ })
	return func() { n.change(func() { n.cuts[r]-- }) }
}

// Delay slows down all that a machine sends, until heal is called.
func (n *Network) Delay(from *Machine, d time.Duration) (heal func()) {
	n.change(func() { n.delays[from.addr] += d })
	return func() { n.change(func() { n.delays[from.addr] -= d }) }
}

// change calls f under the lock, and lets everybody who waits look again.
func (n *Network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	n.changed.Broadcast()
	for c := range n.conns {
		c.readable.Broadcast()
	}
}

// passes reports whether bytes get from one machine to another. The caller holds n.mu, as for latency.
func (n *Network) passes(from, to netip.Addr) bool {
	return n.cuts[route{from, to}] == 0 && !n.off[from] && !n.off[to]
}

func (n *Network) latency(from netip.Addr) time.Duration { return defaultLatency + n.delays[from] }

// sockets are those of one process. They implement rpc.Network.
type sockets struct {
	*Network
	host netip.Addr
	dead bool
}

// closeAll closes the sockets of a process that has died. With lost, the bytes that it has sent last never arrive, and the
// peers learn of its end only when its machine runs again.
func (s *sockets) closeAll(lost bool) {
	s.change(func() {
		s.dead, s.off[s.host] = true, lost
		for _, l := range s.listeners {
			if l.owner == s {
				l.close()
			}
		}
		for c := range s.conns {
			if c.owner != s {
				continue
			}
			if lost {
				c.peer.incoming = nil
			}
			c.close()
		}
	})
}

func (s *sockets) Listen(addr string) (net.Listener, error) {
	_, port, _ := net.SplitHostPort(addr)
	at, err := netip.ParseAddrPort(net.JoinHostPort(s.host.String(), port))
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listeners[at] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: syscall.EADDRINUSE}
	}
	s.listeners[at] = &listener{owner: s, at: at}
	return s.listeners[at], nil
}

func (s *sockets) Dial(ctx context.Context, addr string) (net.Conn, error) {
	fail := func(err error) (net.Conn, error) { return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err} }
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return fail(err)
	}
	s.mu.Lock()
	roundTrip := s.latency(s.host) + s.latency(to.Addr())
	s.mu.Unlock()
	select {
	case <-time.After(roundTrip):
	case <-ctx.Done():
	}
	defer context.AfterFunc(ctx, func() { s.change(func() {}) })()
	s.mu.Lock()
	defer s.mu.Unlock()
	for ctx.Err() == nil && (s.dead || !s.passes(s.host, to.Addr()) || !s.passes(to.Addr(), s.host)) {
		s.changed.Wait()
	}
	l := s.listeners[to]
	switch {
	case ctx.Err() != nil:
		return fail(ctx.Err())
	case l == nil:
		return fail(syscall.ECONNREFUSED)
	}
	s.lastPort++
	near, far := s.newConn(netip.AddrPortFrom(s.host, s.lastPort)), l.owner.newConn(to)
	near.peer, far.peer = far, near
	l.backlog = append(l.backlog, far)
	s.changed.Broadcast()
	return near, nil
}

type listener struct {
	owner   *sockets
	at      netip.AddrPort
	backlog []*conn
	closed  bool
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.at) }

func (l *listener) Accept() (net.Conn, error) {
	l.owner.mu.Lock()
	defer l.owner.mu.Unlock()
	for !l.closed && len(l.backlog) == 0 {
		l.owner.changed.Wait()
	}
	if l.closed {
		return nil, net.ErrClosed
	}
	c := l.backlog[0]
	l.backlog = l.backlog[1:]
	return c, nil
}

func (l *listener) Close() error {
	l.owner.change(l.close)
	return nil
}

// close requires Network.mu.
func (l *listener) close() {
	if !l.closed {
		delete(l.owner.listeners, l.at)
	}
	for _, c := range l.backlog {
		c.close()
	}
	l.closed, l.backlog = true, nil
}
