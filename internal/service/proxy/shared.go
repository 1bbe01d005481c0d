package proxy

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/service/https/hostname"
	"github.com/unum-os/unum/internal/service/proxy/sniff"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// A service may publish port 80 or 443 while host names exist, typically an application's own reverse proxy. The router
// then gets the clients that ask for a host name, and the service gets all others.

const (
	// silenceWait is how long a client may send nothing recognizable before it is connected to the service, whose
	// protocol may begin with the server's greeting.
	silenceWait = 2 * time.Second
	// nameWait is how long an HTTP request or a TLS handshake may take to name its host.
	nameWait = 30 * time.Second
	// maxSniffed bounds the bytes before that name. They must fit into the socket's receive buffer.
	maxSniffed = 32 << 10
	// reopenEvery is how often the services' listeners are closed to try a web port that another program blocks.
	reopenEvery = 10 * time.Second
)

// openWeb opens a web port, and returns the ports whose clients its listener then accepts: those that services publish
// on single addresses. Linux does not allow their listeners beside the web port's. The caller holds mu.
func (p *Proxy) openWeb(web *port) (served []*port) {
	var bound []*port
	for b, pt := range p.ports {
		if pt != web && b.Overlaps(web.via.Public) {
			bound = append(bound, pt)
		}
	}
	web.bound.Store(&bound)
	if web.problem() != nil && len(bound) > 0 && within(reopenEvery, &web.lastOpen) {
		return nil
	}
	for _, pt := range bound {
		pt.close()
	}
	web.lastOpen = time.Now()
	if web.open(p.ctx); web.problem() != nil {
		return nil
	}
	return bound
}

// destination returns the port for a connection that pt has accepted.
func (pt *port) destination(c *net.TCPConn) *port {
	if bound := pt.bound.Load(); bound != nil {
		at := servicestate.Binding{Addr: addrOf(c.LocalAddr()), Port: pt.via.Public.Port}
		for _, other := range *bound {
			if other.via.Public.Covers(at) {
				return other
			}
		}
	}
	return pt
}

// isForRouter reports whether the port's service must not get the clients that ask for a name.
func (pt *port) isForRouter(name string) bool {
	cfg, host := &pt.proxy.cfg, hostname.OfRequest(name)
	return cfg.Services.Table().ByHost[host] != nil || cfg.Reserved(host, pt.owner)
}

// mayBeForRouter takes the first bytes of a connection or of an HTTP request.
func (pt *port) mayBeForRouter(b []byte) bool {
	name, progress := sniff.Name(b)
	return progress != sniff.Done || pt.isForRouter(name)
}

// hasRequestForRouter takes bytes of a connection whose HTTP framing is unknown.
func (pt *port) hasRequestForRouter(b []byte) bool {
	return pt.via.Public.Port == pt.proxy.http && slices.ContainsFunc(sniff.Hosts(b), pt.isForRouter)
}

var errNoName = errors.New("the client has not finished naming its host")

// chooseByName gives the session to the router if the client asks for a host name. unsent has been read from the client
// already; the rest stays in the socket, so that the session can still be parked.
func (s *session) chooseByName(unsent []byte) error {
	p := s.port.proxy
	var seen opening
	var err error
	for _, wait := range []time.Duration{silenceWait, nameWait} {
		seen, err = s.client.peekOpening(p.leaving, unsent, wait)
		if !errors.Is(err, os.ErrDeadlineExceeded) || seen.progress != sniff.Incomplete || p.leaving.Err() != nil {
			break
		}
	}
	switch {
	case p.leaving.Err() != nil:
		return errLeaving
	case err != nil && !errors.Is(err, os.ErrDeadlineExceeded):
		return err
	case seen.progress == sniff.Incomplete:
		return errNoName
	case s.port.isForRouter(seen.name):
		s.giveToRouter(unsent)
	default:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.sniffed = seen.size > 0
	}
	return nil
}

// An opening describes the first bytes of a connection or of an HTTP request.
type opening struct {
	size     int
	name     string
	progress sniff.Progress
}

var sniffBuffers = sync.Pool{New: func() any { return new([maxSniffed]byte) }}

// peekOpening examines unsent and the bytes in the socket, without consuming them. It returns when they are conclusive
// or no more can follow, after wait, or when ctx ends. It holds no buffer while it waits.
func (s *socket) peekOpening(ctx context.Context, unsent []byte, wait time.Duration) (seen opening, _ error) {
	s.SetReadDeadline(time.Now().Add(wait))
	defer s.SetReadDeadline(time.Time{})
	defer context.AfterFunc(ctx, func() { s.SetReadDeadline(longAgo) })()
	var failed error // the kernel reports a reset only once
	err := s.raw.Read(func(fd uintptr) bool {
		buf := sniffBuffers.Get().(*[maxSniffed]byte)
		defer sniffBuffers.Put(buf)
		closed, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0) // first, so that the peek has the last bytes
		seen.size = copy(buf[:], unsent)
		if n, _, err := unix.Recvfrom(int(fd), buf[seen.size:], unix.MSG_PEEK|unix.MSG_DONTWAIT); err == nil {
			seen.size += n
		} else if err != unix.EAGAIN && err != unix.EINTR {
			failed = err
		}
		seen.name, seen.progress = sniff.Name(buf[:seen.size])
		return seen.progress == sniff.Done || seen.size == maxSniffed || closed > 0 || failed != nil
	})
	return seen, cmp.Or(err, failed)
}
