package proxy

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/endpoints"
)

// DialHost connects to a healthy replica of the service that has a host name, on behalf of a client. It waits for one
// as a public port does; ctx bounds only that. The connection has CloseWrite. retired is called once, in a goroutine
// of its own, if the replica stops taking connections while this one is open. Drain and Run wait for Close.
func (p *Proxy) DialHost(ctx context.Context, host string, client netip.Addr, retired func()) (net.Conn, error) {
	service := p.cfg.Services.Table().ByHost[host]
	if service == nil {
		return nil, errs.E(errs.NotFound, "", host, "no service has this host name")
	}
	pt, sessions, done := p.use(service, endpoints.Entrance{Host: host})
	if pt == nil {
		return nil, errs.E(errs.Unavailable, "", host, "the proxy is not running")
	}
	if client = client.Unmap(); !p.limits.enterBehindWeb(pt.service, client) {
		p.refused.Add(1)
		done()
		return nil, errs.E(errs.Busy, "", host, "too many connections")
	}
	leave := func() { p.limits.leave(pt.service, client); done() }
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(sessions, cancel)()
	l, err := pt.connect(ctx, client, func() bool { return false })
	if err != nil {
		p.unserved.Add(1)
		leave()
		return nil, errs.E(errs.Unavailable, "", host, "no replica accepted the connection")
	}
	s := &stream{leg: l, self: p.self, retired: sync.OnceFunc(func() { go retired() })}
	s.mu.Lock() // either of the following may close it at once
	defer s.mu.Unlock()
	stop := context.AfterFunc(sessions, s.abort)
	pt.streams.Store(s, nil)
	s.done = func() { stop(); pt.streams.Delete(s); leave() }
	if l.target.gone.Load() {
		s.retired()
	}
	return s, nil
}

// A stream is a leg that the daemon itself reads and writes. After Close it never touches the leg, whose tunnel may
// carry another connection by then.
type stream struct {
	leg     leg
	self    ids.Node
	retired func()

	reading, writing sync.Mutex
	broken           bool // a write has failed; guarded by writing

	mu   sync.Mutex // precedes the other two
	done func()     // nil once it is closed; changed under all three
}

func (s *stream) Read(p []byte) (int, error) {
	s.reading.Lock()
	defer s.reading.Unlock()
	if s.done == nil {
		return 0, net.ErrClosed
	} else if len(p) == 0 {
		return 0, nil
	}
	return s.leg.Read(p)
}

func (s *stream) Write(p []byte) (n int, err error) {
	err = s.write(func() error {
		buf := buffer{small: smallBuffers.Get().(*[smallBuffer]byte)}
		defer buf.free()
		for n < len(p) {
			b := buf.next(len(p) - n)
			size := copy(b[headroom:], p[n:])
			if _, err := s.leg.send(b[:headroom+size]); err != nil {
				return err
			}
			n += size
		}
		return nil
	})
	return n, err
}

func (s *stream) CloseWrite() error { return s.write(s.leg.CloseWrite) }

func (s *stream) write(f func() error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.done == nil || s.broken {
		return net.ErrClosed
	}
	err := f()
	s.broken = err != nil
	return err
}

func (s *stream) SetDeadline(t time.Time) error      { return s.set(s.leg.SetDeadline, t) }
func (s *stream) SetReadDeadline(t time.Time) error  { return s.set(s.leg.SetReadDeadline, t) }
func (s *stream) SetWriteDeadline(t time.Time) error { return s.set(s.leg.SetWriteDeadline, t) }

// A stream has no addresses: its tunnel may change.
func (s *stream) LocalAddr() net.Addr  { return new(net.TCPAddr) }
func (s *stream) RemoteAddr() net.Addr { return new(net.TCPAddr) }

func (s *stream) set(deadline func(time.Time) error, t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil {
		return net.ErrClosed
	}
	return deadline(t)
}

// Close is an ordinary end for the replica, unless it interrupts a write.
func (s *stream) Close() error {
	s.close(true)
	return nil
}

func (s *stream) abort() { s.close(false) }

func (s *stream) close(clean bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil {
		return
	}
	s.leg.SetDeadline(longAgo)
	s.reading.Lock()
	defer s.reading.Unlock()
	s.writing.Lock()
	defer s.writing.Unlock()
	if !clean || s.broken {
		s.leg.release(false)
	} else if s.leg.target.Node != s.self {
		s.leg.release(finishTunnel(s.leg)) // each client connection would otherwise cost a TLS handshake between the nodes
	} else {
		s.leg.hangUp()
	}
	s.done()
	s.done = nil
}
