package rpc

import (
	"errors"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// idleAfter is how long a link stays open without use. Gossip then keeps the links of about a hundred peers open,
// whatever the size of the cluster.
const idleAfter = time.Minute

// Check pings all links with a peer, and closes those that do not answer. Idle links are not pinged otherwise, so
// call it when the peer may have died.
func (e *Endpoint) Check(n ids.Node) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, l := range e.live[n] {
		l.expect()
	}
}

// Keep makes the endpoint stay connected to the nodes that f lists, so that OnPeer reports only their failures.
// f must be quick.
func (e *Endpoint) Keep(f func() []ids.Node) {
	e.hmu.Lock()
	e.keep = append(e.keep, f)
	e.hmu.Unlock()
}

func (e *Endpoint) keepLinks() {
	e.hmu.RLock()
	fs := e.keep
	e.hmu.RUnlock()
	for _, f := range fs {
		for _, n := range f() {
			if n != e.cfg.Self {
				e.peer(n).lanes[laneCall].redial()
			}
		}
	}
}

// touch postpones the closing of the link. Whoever takes it from its lane calls touch under lane.mu.
func (l *link) touch() { l.used.Store(mono()) }

func (l *link) unused() time.Duration { return time.Duration(mono() - l.used.Load()) }

// expect makes the watch close the link unless something arrives soon.
func (l *link) expect() {
	l.attend()
	l.raw.owed.Store(true)
}

// attend starts to count the peer's silence, which meant nothing while the link was idle.
func (l *link) attend() {
	if !l.attended.Load() {
		l.raw.excuse()
		l.attended.Store(true)
	}
}

// busy reports whether anybody depends on the link now.
func (l *link) busy() bool {
	return l.waiting.Load() > 0 || l.bytes.Load() > 0 || l.streams() > 0 || l.tunnelled.Swap(false) ||
		l.lane == laneCast && l.dialled && l.unused() < deadAfter && l.raw.stuck() // the peer's kernel answers for casts
}

// closeIfIdle closes a dialled link that nobody has used for long. Only its dialler starts anything on a link, and
// does so under lane.mu, so this cuts off no call. The exception is a call to a client, which may vanish at any time.
func (e *Endpoint) closeIfIdle(l *link) bool {
	e.mu.Lock()
	limit, others := e.idle, slices.ContainsFunc(e.live[l.peer], func(o *link) bool { return o != l })
	e.mu.Unlock()
	if l.unused() < limit || l.roaming && l.lane == laneCall && others { // the peer may have to call back
		return false
	}
	n := e.peer(l.peer).lanes[l.lane]
	n.mu.Lock()
	defer n.mu.Unlock()
	l.mu.Lock()
	idle := l.unused() >= limit && len(l.calls) == 0
	if idle { // a call that comes now is not sent, and dials again
		l.cancel(errs.E(errs.Unavailable, "", l.peer.String(), "%w", errIdle))
		l.calls = nil
	}
	l.mu.Unlock()
	if idle {
		l.close(errIdle)
	}
	return idle
}

var errIdle = errors.New("the connection was idle")

// stuck reports whether the peer's kernel is not taking what was sent.
func (c *rawConn) stuck() bool {
	info := c.info()
	return info != nil && (info.Retransmits > 0 || info.Notsent_bytes > 0)
}
