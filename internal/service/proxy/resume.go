package proxy

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// How the two nodes of a resumable connection agree to suspend it, and find each other again.

// methodSuspend suspends all connections between the caller and this node: nothing -> nothing. A marker alone would wait
// in the tunnel behind the data for a slow receiver, and a direction that is closed has none.
const methodSuspend = "proxy.suspend"

const (
	// resumeEvery is the pause between two attempts to resume a connection.
	resumeEvery = 100 * time.Millisecond
	// resumeLimit is how long a suspended connection waits while its other node is reachable. That node's daemon may have
	// lost the connection. For an unreachable node the connection waits for the patience, but at least as long.
	resumeLimit = 30 * time.Second
)

// requestSuspension asks the other nodes to suspend their connections to this one, until ctx ends. One request may not
// suffice: it can fail, or overtake a tunnel that was just being opened.
func (p *Proxy) requestSuspension(ctx context.Context) {
	for delay := backoff.New(resumeEvery, time.Second); ctx.Err() == nil; delay.Wait(ctx) {
		asked := map[ids.Node]bool{}
		for key := range p.resumables.Range {
			if node := key.(resumeKey).node; !asked[node] {
				asked[node] = true
				go p.cfg.RPC.Call(ctx, node, methodSuspend, nil, nil, nil)
			}
		}
	}
}

func (p *Proxy) serveSuspend(_ context.Context, from ids.Node, _, _ []byte) (any, []byte, error) {
	for _, value := range p.resumables.Range {
		r := value.(*resumable)
		if t, _ := r.state(); t != nil && r.key.node == from {
			go r.suspend()
		}
	}
	return nil, nil, nil
}

// awaitResumption returns when a suspended connection has a tunnel again, or has been closed. The client's node asks for
// that tunnel, whichever of the two nodes has restarted.
func (p *Proxy) awaitResumption(r *resumable) {
	began := time.Now()
	for reachable := time.Duration(0); p.leaving.Err() == nil && p.tryResuming(r); clock.Sleep(p.leaving, resumeEvery) {
		if !p.unreachable(r.key.node) {
			reachable += resumeEvery
		}
		if reachable > resumeLimit || time.Since(began) > max(resumeLimit, p.cfg.Patience()) {
			p.cfg.Log.Warn("a connection was not resumed after a daemon's restart", "peer", r.key.node)
			r.Close()
		}
	}
}

// tryResuming reports whether the connection is still suspended.
func (p *Proxy) tryResuming(r *resumable) bool {
	r.switching.Lock()
	defer r.switching.Unlock()
	if t, closed := r.state(); t != nil || closed {
		return false
	} else if !r.key.dialled || p.leaving.Err() != nil {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), attemptLimit)
	defer cancel()
	req := request{resume: true}
	req.Client = netip.AddrFrom16(r.key.id)
	t, id, err := p.openTunnel(ctx, r.key.node, req)
	if err == nil {
		r.changeID(id)
		r.resume(t)
	} else if err == declined {
		r.Close()
	}
	return err != nil
}

// serveResume continues a suspended connection in c, and reports whether c can carry another connection afterwards.
func (p *Proxy) serveResume(from ids.Node, c net.Conn, req request) bool {
	if !p.adopted.Load() || p.leaving.Err() != nil {
		return reply(c, notYet)
	}
	key := resumeKey{from, false, req.Client.As16()}
	value, known := p.resumables.Load(key)
	r, _ := value.(*resumable)
	if !known || !r.suspend() { // this node may not have read the marker yet
		return reply(c, declined)
	}
	r.switching.Lock()
	a := accepted
	if current, closed := r.state(); current != nil || closed || r.key != key {
		a = declined
	} else if p.leaving.Err() != nil {
		a = notYet
	}
	if a != accepted {
		r.switching.Unlock()
		return reply(c, a)
	}
	t, reusable := newServedTunnel(c)
	if r.changeID(newResumeID()); r.acceptTunnel(t) != nil {
		r.Close() // the relay then fails, and releases the tunnel
	}
	r.switching.Unlock()
	return <-reusable
}
