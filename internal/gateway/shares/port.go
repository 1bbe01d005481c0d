package shares

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/fdstore"
)

const (
	// maxConns bounds the connections of one protocol from clients that a share allows.
	maxConns = 1024
	// maxClientConns bounds those from one address. Parallel uploaders open about a hundred.
	maxClientConns = 256
	// maxStrangerConns bounds the connections from all other addresses together. They are accepted only so that
	// the server can say why it refuses them.
	maxStrangerConns = 32
	// acceptPause is the pause after a failed accept, as when the daemon is out of descriptors.
	acceptPause = 100 * time.Millisecond
	// startLimit is how long the clients of the previous daemon's listener wait for their servers to start.
	startLimit = 2 * time.Second
)

// port is the listening socket of a protocol. One socket serves all addresses, so that a node is already
// listening when a floating address arrives, and notices another server on its port before that.
type port struct {
	*protocol
	table   func() *table
	changed func() // is called when the port opens or closes
	track   tracker
	sockets *fdstore.Store
	log     *slog.Logger
	refused atomic.Uint64

	mu        sync.Mutex
	open      bool
	err       error                    // why it is not open, although it should be
	listeners map[netip.Addr]*listener // by endpoint
	failures  map[netip.Addr]error     // why an endpoint's server has stopped
	clients   map[netip.Addr]int       // connections by address; strangers count under the zero address
	conns     int                      // of all clients
}

// A tracker is vip.Manager.Track.
type tracker func(*net.TCPConn) (closed func())

func newPort(p *protocol, table func() *table, changed func(), track tracker, sockets *fdstore.Store, log *slog.Logger) *port {
	return &port{protocol: p, table: table, changed: changed, track: track, sockets: sockets, log: log.With("protocol", p.label()),
		listeners: map[netip.Addr]*listener{}, failures: map[netip.Addr]error{}, clients: map[netip.Addr]int{}}
}

// run keeps the port open until ctx ends.
func (p *port) run(ctx context.Context) {
	defer p.setState(false, nil)
	for ctx.Err() == nil {
		at, inherited := fmt.Sprint(":", p.number), true
		l, err := p.sockets.Listen("share port "+at, func() (net.Listener, error) {
			inherited = false
			return net.Listen("tcp", at)
		})
		if err == nil {
			p.setState(true, nil)
			p.accept(ctx, l.(*net.TCPListener), inherited)
			return
		}
		e := errs.E(errs.Unavailable, "", "", "cannot listen for %s: %w", p.name, err)
		if errors.Is(err, syscall.EADDRINUSE) {
			e = errs.E(errs.Unavailable, "", "", "TCP port %d is in use, perhaps by another %s server; stop that program, or change the setting %s-port", p.number, p.name, p.label())
		}
		p.setState(false, e)
		clock.Sleep(ctx, retryPause)
	}
}

func (p *port) setState(open bool, err error) {
	p.mu.Lock()
	wasOpen, wasErr := p.open, p.err
	p.open, p.err = open, err
	p.mu.Unlock()
	switch {
	case err != nil && wasErr == nil:
		p.log.Warn("cannot serve shares", "err", err)
	case open && !wasOpen:
		p.log.Info("listening for clients of shares", "port", p.number)
	}
	if open != wasOpen {
		p.changed()
	}
}

func (p *port) isOpen() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.open
}

// status reports whether the endpoint is served. If not, err is the cause, or nil while it is starting.
func (p *port) status(at netip.Addr) (served bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.open {
		return false, p.err
	}
	return p.listeners[at] != nil, p.failures[at]
}

// accept serves a listener. One that was inherited has clients in its queue before the endpoints' servers have started.
func (p *port) accept(ctx context.Context, l *net.TCPListener, inherited bool) {
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for began := time.Now(); ctx.Err() == nil; {
		c, err := l.AcceptTCP()
		if err != nil {
			clock.Sleep(ctx, acceptPause)
			continue
		}
		for inherited && time.Since(began) < startLimit && p.isStarting(c) && clock.Sleep(ctx, readyPoll) {
		}
		if !p.route(c) {
			p.refused.Add(1)
			c.SetLinger(0) // a reset leaves nothing behind, and makes the client try again sooner
			c.Close()
		}
	}
}

// isStarting reports whether a connection's endpoint should have a server, and has none yet.
func (p *port) isStarting(c *net.TCPConn) bool {
	t := p.table()
	at := t.endpoint(hostOf(c.LocalAddr()))
	served, err := p.status(at)
	return !served && err == nil && t.needs(p.protocol, at)
}

func hostOf(a net.Addr) netip.Addr { return a.(*net.TCPAddr).AddrPort().Addr().Unmap() }

// route hands a connection to its endpoint's server, unless there is none or a bound is reached.
func (p *port) route(c *net.TCPConn) bool {
	t := p.table()
	at, client, limit := t.endpoint(hostOf(c.LocalAddr())), hostOf(c.RemoteAddr()), maxClientConns
	if !t.allows(p.protocol, at, client) {
		client, limit = netip.Addr{}, maxStrangerConns
	}
	p.mu.Lock()
	l := p.listeners[at]
	admitted := l != nil && p.clients[client] < limit && p.conns-p.clients[netip.Addr{}] < maxConns
	if admitted {
		p.clients[client]++
		p.conns++
	}
	p.mu.Unlock()
	if admitted {
		closed := p.track(c)
		l.deliver(c, func() { closed(); p.release(client) })
	}
	return admitted
}

func (p *port) release(client netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns--
	if p.clients[client]--; p.clients[client] == 0 {
		delete(p.clients, client)
	}
}

func (p *port) connections() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conns
}

// attach returns a listener for the connections to an endpoint.
func (p *port) attach(at netip.Addr) *listener {
	l := newListener(net.TCPAddrFromAddrPort(netip.AddrPortFrom(at, p.number)))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listeners[at] = l
	delete(p.failures, at)
	return l
}

// detach undoes attach. failure is why the endpoint's server has stopped, or nil if it was told to.
func (p *port) detach(at netip.Addr, failure error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.listeners, at)
	if p.failures[at] = failure; failure == nil {
		delete(p.failures, at)
	}
}
