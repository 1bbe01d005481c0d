package rpc

import (
	"context"
	"net"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// redialEvery is how often a client node replaces the call links that it lacks.
	redialEvery = 200 * time.Millisecond
	// synEvery is how soon a client node starts another TCP connection while the earlier ones are unanswered.
	// The kernel would wait a second, and keep a source address that may be gone.
	synEvery = 500 * time.Millisecond
	// offlineFrom is how many servers must be absent, and none connected, for a client node to spare the attempt to
	// reach any other node.
	offlineFrom = 3
	// absentFor is how long a failed attempt counts. The next one to a server ends sooner.
	absentFor = 2*dialLimit + 2*maxSlack
)

// dialsOnly reports whether this endpoint has no listener.
func (e *Endpoint) dialsOnly() bool { return e.cfg.Servers != nil }

// stayConnected keeps a call link to each server until ctx ends.
func (e *Endpoint) stayConnected(ctx context.Context) {
	t := time.NewTicker(redialEvery)
	defer t.Stop()
	for ctx.Err() == nil {
		absent, connected := 0, false
		for _, n := range e.cfg.Servers() {
			p := e.peer(n)
			p.lanes[laneCall].redial()
			if connected = connected || e.Connected(n); p.absence() != nil {
				absent++
			}
		}
		e.offline.Store(absent >= offlineFrom && !connected)
		select {
		case <-ctx.Done():
		case <-t.C:
		}
	}
}

// redial starts to connect, unless the lane has a link or is backing off, and keeps the link from idling.
// Failing reports the outcome.
func (n *lane) redial() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.link == nil || !n.link.alive() {
		n.dialLocked()
	} else {
		n.link.touch()
	}
}

// setAbsent records why a client node cannot reach the peer; any class but Unavailable means that it can.
func (p *peer) setAbsent(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.absent = nil; errs.Has(err, errs.Unavailable) {
		p.absent, p.absentAt = err, time.Now()
	}
}

// checkPresent fails at once while a client node cannot reach the peer, so that offline work never waits for
// the network.
func (n *lane) checkPresent() error {
	err := n.peer.absence()
	if err == nil && n.e.offline.Load() && !n.e.Connected(n.node) {
		return errs.E(errs.Unavailable, "", n.node.String(), "no server node answers")
	}
	if err != nil {
		n.peer.lanes[laneCall].redial()
	}
	return err
}

func (p *peer) absence() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.absentAt) > absentFor {
		return nil
	}
	return p.absent
}

// dialStaggered starts a connection every synEvery, to each address in turn, and returns the first that is
// established. It fails when all that it has started have failed.
func dialStaggered(ctx context.Context, network Network, addrs []string) (net.Conn, string, error) {
	type result struct {
		conn net.Conn
		addr string
		err  error
	}
	results, done := make(chan result), make(chan struct{})
	defer close(done)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	started, failed := 0, 0
	start := func() {
		addr := addrs[started%len(addrs)]
		started++
		go func() {
			c, err := network.Dial(ctx, addr)
			select {
			case results <- result{c, addr, err}:
			case <-done:
				if err == nil {
					c.Close()
				}
			}
		}()
	}
	t := time.NewTicker(synEvery)
	defer t.Stop()
	for start(); ; {
		select {
		case <-t.C:
			start()
		case r := <-results:
			if failed++; r.err == nil || failed == started {
				return r.conn, r.addr, r.err
			}
		}
	}
}

// adopt makes an accepted link of a client node the only one of its lane. The previous one may lead to an
// address that the client has left, and calls on it would wait for a timeout.
func (e *Endpoint) adopt(l *link) {
	if l.shown.Role != pki.RoleClient {
		return
	}
	if old := e.peer(l.peer).lanes[l.lane].accepted.Swap(l); old != nil {
		old.close(errs.E(errs.Unavailable, "", l.peer.String(), "the client has reconnected"))
	}
}

// route returns the link for a call on this lane. All calls to a client node use the call link that it dialled.
func (n *lane) route(ctx context.Context) (*link, error) {
	switch l := n.peer.lanes[laneCall].accepted.Load(); {
	case l == nil:
		return n.get(ctx)
	case l.alive():
		return l, nil
	}
	return nil, errs.E(errs.Unavailable, "", n.node.String(), "the client node is not connected")
}
