package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/service/endpoints"
)

const (
	// acceptPause is the pause after a failed accept, which usually lacks a descriptor.
	acceptPause = 50 * time.Millisecond
	// keepAliveSeconds is the time before and between the probes that find vanished clients.
	keepAliveSeconds = 15
)

// A port is one service's public port on this node.
type port struct {
	proxy   *Proxy
	number  uint16
	service string
	owner   uint32
	routes  atomic.Pointer[routes]

	mu       sync.Mutex
	listener *net.TCPListener
	err      error // why there is no listener
	sessions map[*session]bool
}

// routes are the targets of a port. They are replaced as a whole.
type routes struct {
	service *endpoints.Service
	targets []*target
}

// listen opens a public port. Connections inherit its options, which saves system calls for each.
func (p *Proxy) listen(number uint16) (*net.TCPListener, error) {
	config := net.ListenConfig{KeepAlive: -1, Control: func(_, _ string, c syscall.RawConn) error {
		return control(c, func(fd int) error {
			return errors.Join(unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}),
				unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1),
				unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, keepAliveSeconds),
				unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, keepAliveSeconds))
		})
	}}
	config.SetMultipathTCP(false) // it has no socket filters
	l, err := config.Listen(context.Background(), "tcp", net.JoinHostPort(p.cfg.Host, strconv.Itoa(int(number))))
	if errors.Is(err, unix.EADDRINUSE) {
		return nil, fmt.Errorf("port %d is in use on %v", number, p.self)
	} else if err != nil {
		return nil, fmt.Errorf("port %d cannot be opened on %v: %w", number, p.self, err)
	}
	return l.(*net.TCPListener), nil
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
	if pt.listener != nil {
		return
	}
	l, err := pt.proxy.listen(pt.number)
	if err == nil {
		pt.proxy.wg.Go(func() { pt.accept(ctx, l) })
	} else if pt.err == nil {
		pt.proxy.cfg.Log.Warn("cannot open the port of a service; retrying", "service", pt.service, "err", err)
	}
	pt.listener, pt.err = l, err
}

// close stops listening. The sessions continue.
func (pt *port) close() {
	if l, _ := pt.status(); l != nil {
		l.Close()
	}
}

func (pt *port) status() (*net.TCPListener, error) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return pt.listener, pt.err
}

// queued reports whether the kernel has completed connections that are not accepted yet.
func (pt *port) queued() (waiting bool) {
	if l, _ := pt.status(); l != nil {
		raw, _ := l.SyscallConn() // fails only for nil
		raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			waiting = err == nil && info.Unacked > 0 // a listener's queue length
		})
	}
	return waiting
}

func (pt *port) accept(ctx context.Context, l *net.TCPListener) {
	p := pt.proxy
	for {
		c, err := l.AcceptTCP()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			p.cfg.Log.Debug("cannot accept a connection", "service", pt.service, "err", err)
			clock.Sleep(ctx, acceptPause)
			continue
		}
		p.accepted.Add(1)
		client := addrOf(c.RemoteAddr())
		if !p.limits.enter(pt.service, client) {
			p.refused.Add(1)
			c.Close()
			continue
		}
		s := &session{port: pt, client: newSocket(c, nil)}
		pt.mu.Lock()
		pt.sessions[s] = true
		pt.mu.Unlock()
		p.wg.Go(func() {
			s.run(ctx)
			pt.mu.Lock()
			delete(pt.sessions, s)
			pt.mu.Unlock()
			p.limits.leave(pt.service, client)
		})
	}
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
		if r.Target(pt.number) == 0 {
			continue
		}
		t := &target{Instance: r.Instance}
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
}

func (pt *port) allSessions() (all []*session) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for s := range pt.sessions {
		all = append(all, s)
	}
	return all
}
