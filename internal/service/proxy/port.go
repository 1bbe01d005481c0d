package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/service/endpoints"
)

// acceptPause is the pause after a failed accept, which usually lacks a descriptor.
const acceptPause = 50 * time.Millisecond

// A port is one entrance of a service on this node.
type port struct {
	proxy   *Proxy
	via     endpoints.Entrance
	service string
	owner   uint32
	routes  atomic.Pointer[routes]
	streams sync.Map // a set of *stream

	// Only a web port has these; see openWeb.
	bound    atomic.Pointer[[]*port]
	lastOpen time.Time // guarded by Proxy.mu

	mu       sync.Mutex
	sockets  sockets
	err      error // why one is missing
	sessions map[*session]bool
	deferred []netip.Addr // see deferConnections
}

func (p *Proxy) newPort(s *endpoints.Service, via endpoints.Entrance) *port {
	return &port{proxy: p, via: via, service: s.Name, owner: s.Owner, sockets: sockets{}, sessions: map[*session]bool{}}
}

// routes are the targets of a port. They are replaced as a whole.
type routes struct {
	service *endpoints.Service
	targets []*target
}

func control(c syscall.RawConn, f func(fd int) error) (err error) {
	if closed := c.Control(func(fd uintptr) { err = f(int(fd)) }); closed != nil {
		return closed
	}
	return err
}

// open starts to listen, unless the port is open. ctx is that of its sessions.
func (pt *port) open(ctx context.Context) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	err := pt.proxy.bind(pt.proxy.cfg.Store, pt.via.Public, pt.sockets, func(l io.Closer) {
		if udp, ok := l.(*net.UDPConn); ok {
			pt.proxy.wg.Go(func() { pt.receive(udp) })
			return
		}
		tcp := l.(*net.TCPListener)
		raw, _ := tcp.SyscallConn()                                   // fails only for nil
		control(raw, func(fd int) error { return dropSYNs(fd, nil) }) // the previous daemon may have left a filter
		pt.proxy.wg.Go(func() { pt.accept(ctx, tcp) })
	})
	if err != nil && pt.err == nil {
		pt.proxy.cfg.Log.Warn("cannot open the port of a service; retrying", "service", pt.service, "err", err)
	}
	pt.err = err
}

// close stops listening. The sessions continue.
func (pt *port) close() {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	pt.sockets.close()
	clear(pt.sockets)
	pt.err = nil
}

// problem returns why the port is not open, or nil.
func (pt *port) problem() error {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return pt.err
}

func (pt *port) listeners() (all []*net.TCPListener) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for _, s := range pt.sockets {
		if l, ok := s.(*net.TCPListener); ok {
			all = append(all, l)
		}
	}
	return all
}

// queued reports whether the kernel has completed connections that are not accepted yet.
func (pt *port) queued() (waiting bool) {
	for _, l := range pt.listeners() {
		raw, _ := l.SyscallConn() // fails only for nil
		raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			waiting = waiting || err == nil && info.Unacked > 0 // a listener's queue length
		})
	}
	return waiting
}

func (pt *port) accept(ctx context.Context, l *net.TCPListener) {
	p := pt.proxy
	for {
		c, err := l.AcceptTCP()
		if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded) { // see stopAccepting
			return
		} else if err != nil {
			p.cfg.Log.Debug("cannot accept a connection", "service", pt.service, "err", err)
			clock.Sleep(ctx, acceptPause)
			continue
		}
		p.accepted.Add(1)
		client, to := addrOf(c.RemoteAddr()), pt.destination(c)
		if !p.limits.enter(to.service, client) {
			p.refused.Add(1)
			c.Close()
			continue
		}
		to.serve(ctx, c, client, leg{}, func() { p.limits.leave(to.service, client) })
	}
}

// serve starts a session, which may have its first leg already, and calls done after it.
func (pt *port) serve(ctx context.Context, c *net.TCPConn, from netip.Addr, first leg, done func()) {
	s := &session{port: pt, client: newSocket(c, nil), from: from}
	if pt.isWeb() {
		s.giveToRouter(nil)
	}
	pt.start(ctx, s, first, new(relay), done)
}

// start runs a session in the background, and calls done after it.
func (pt *port) start(ctx context.Context, s *session, first leg, r *relay, done func()) {
	pt.mu.Lock()
	pt.sessions[s] = true
	pt.mu.Unlock()
	pt.proxy.wg.Go(func() {
		s.run(ctx, first, r)
		pt.mu.Lock()
		delete(pt.sessions, s)
		pt.mu.Unlock()
		done()
	})
}

func addrOf(a net.Addr) netip.Addr {
	tcp, _ := a.(*net.TCPAddr)
	return tcp.AddrPort().Addr().Unmap()
}

// route gives the port the replicas of s, and moves the sessions off those that it had besides.
func (pt *port) route(s *endpoints.Service) {
	var old []*target
	if r := pt.routes.Load(); r != nil {
		if r.service == s {
			return
		}
		old = slices.Clone(r.targets)
	}
	next := &routes{service: s}
	for _, r := range s.Replicas {
		t := &target{Instance: r.Instance, port: r.Target(pt.via)}
		if t.port == 0 {
			continue
		}
		if i := slices.IndexFunc(old, func(t *target) bool { return t.Instance == r.Instance }); i >= 0 {
			t = old[i]
			old = slices.Delete(old, i, i+1)
		}
		next.targets = append(next.targets, t)
	}
	pt.routes.Store(next)
	if len(old) == 0 {
		return
	}
	for _, t := range old {
		t.gone.Store(true)
	}
	for _, s := range pt.allSessions() {
		s.reconsider()
	}
	for key := range pt.streams.Range {
		if s := key.(*stream); s.leg.target.gone.Load() {
			s.retired()
		}
	}
}

func (pt *port) allSessions() (all []*session) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for s := range pt.sessions {
		all = append(all, s)
	}
	return all
}
