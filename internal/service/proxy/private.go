package proxy

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/endpoints"
)

const (
	// keepPrivate is how long an unused private port remembers which of its targets fail.
	keepPrivate = 10 * time.Second
	// maxKeptPrivate is the number of private ports above which unused ones go at once, as during a port scan.
	maxKeptPrivate = 1024
)

// A privatePort has no listener. It exists while peers or the requests for a host name use it.
type privatePort struct {
	*port
	users int // guarded by Proxy.mu, like used
	used  time.Time
}

type privateKey struct {
	service string
	owner   uint32
	endpoints.Entrance
}

// use returns a private port and the context of its sessions, or nil if the proxy does not run. Run waits for done.
func (p *Proxy) use(s *endpoints.Service, e endpoints.Entrance) (_ *port, _ context.Context, done func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx == nil {
		return nil, nil, nil
	}
	key := privateKey{s.Name, s.Owner, e}
	pt := p.private[key]
	if pt == nil {
		pt = &privatePort{port: p.newPort(s, e)}
		p.private[key] = pt
	}
	pt.follow(p.cfg.Services.Table()) // s may be older than what the port has
	pt.users++
	p.wg.Add(1)
	return pt.port, p.ctx, func() {
		defer p.wg.Done()
		p.mu.Lock()
		defer p.mu.Unlock()
		pt.used = time.Now()
		if pt.users--; pt.users == 0 && len(p.private) > maxKeptPrivate {
			delete(p.private, key)
		}
	}
}

func (pt *privatePort) follow(table *endpoints.Table) {
	if s := table.ByName[pt.service]; s != nil && s.Owner == pt.owner {
		pt.route(s)
	} else {
		pt.route(&endpoints.Service{Stopped: true})
	}
}

// followPrivate is the part of follow for private ports. The caller holds mu.
func (p *Proxy) followPrivate(table *endpoints.Table) {
	for key, pt := range p.private {
		if pt.follow(table); pt.users == 0 && !within(keepPrivate, &pt.used) {
			delete(p.private, key)
		}
	}
}

func (p *Proxy) privatePorts() (all []*port) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, pt := range p.private {
		all = append(all, pt.port)
	}
	return all
}

// Connect implements jobnet.Peers.
func (p *Proxy) Connect(ctx context.Context, job ids.Job, to netip.AddrPort, accept func() *net.TCPConn) (refuse bool) {
	from, known := p.cfg.Services.Member(ctx, job)
	peer := p.cfg.Services.Table().PeerAt(from, to.Addr())
	if peer == nil || to.Port() == 0 {
		return known
	}
	pt, sessions, done := p.use(peer, endpoints.Entrance{Peer: to.Port()})
	if pt == nil {
		return false
	}
	if !p.limits.enter(pt.service, from.Addr) {
		p.refused.Add(1)
		done()
		return true
	}
	leave := func() { p.limits.leave(pt.service, from.Addr); done() }
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(sessions, cancel)()
	source := from.SeenBy(peer.Member)
	l, err := pt.connect(ctx, source, func() bool { return true }) // a client that still waits repeats its SYN
	if err != nil {
		leave()
		return err == notListening || err != errLeaving && ctx.Err() == nil && (peer.Stopped || !within(p.wait, p.noQuorum.Load()))
	}
	if c := accept(); c != nil {
		pt.serve(sessions, c, source, l, leave)
	} else {
		l.hangUp()
		leave()
	}
	return false
}
