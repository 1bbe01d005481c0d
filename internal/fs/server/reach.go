package server

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A leader usually fails together with its node, and then nobody can ask that node's client for its leases. The client
// of the leader's own node therefore gets no lease before the session's reach in the log covers it. The next leader
// makes others wait for that session only within this reach.
//
// The node may also be alive, with a leader that does not know that it is deposed. A leader therefore treats a lease as
// released only after a confirmation, because the holder may have reported the lease to the next leader and still use
// it. What the leader tells its own client without a lease is confirmed too.

// If this node dies, others wait for all within the reach's write leases until the reservation ends. Each extension costs a
// log entry, however. The reach therefore grows by single inodes at first and by ranges in a burst, and soon shrinks again.
const (
	exactExtensions = 4               // in one burst
	burstGap        = 3 * time.Second // without an extension ends a burst
	narrowEvery     = 2 * time.Second // bounds the log entries that shrink the reach
)

// ownReach keeps the log's record of the reach of this node's own session. tenure.mu guards all but turn.
type ownReach struct {
	*tenure
	propose  proposeFunc
	sessions *sessionTable
	leases   *leaseManager

	logged  meta.Reach    // the log has this reach, or a larger one
	pending []Grant       // wait to be added to it
	turn    chan struct{} // a semaphore of one, held to change logged

	burst    int           // extensions for write leases in the current burst
	extended clock.Instant // when the last of them was
	checked  clock.Instant // when tooWide last found that write leases had changed
	changes  uint64        // their lease.Table.WriteChanges then
}

// reset replaces the logged reach by that of the leases which session s holds now.
func (o *ownReach) reset(s ids.Session) error {
	o.turn <- struct{}{}
	defer func() { <-o.turn }()
	o.mu.Lock()
	r := o.leases.reachOf(s)
	o.mu.Unlock()
	return o.commit(r)
}

// cover returns when session s may be told of these grants, and may open their inodes. That is at once, unless s is
// this node's own session and its logged reach must first be extended. After a failure the leases stay in the table, as
// when a reply is lost, because they may have replaced older ones that are in use.
func (o *ownReach) cover(ctx context.Context, s ids.Session, gs ...Grant) error {
	o.mu.Lock()
	ss := o.sessions.get(s)
	if ss == nil || ss.node != o.cfg.Self || o.covers(s, gs) {
		o.mu.Unlock()
		return nil
	}
	o.pending = append(o.pending, gs...)
	o.mu.Unlock()
	select {
	case o.turn <- struct{}{}:
	case <-ctx.Done():
		return errs.E(errs.Timeout, "lease", "", "the lease could not be replicated in time")
	case <-o.ctx.Done():
		return context.Cause(o.ctx)
	}
	defer func() { <-o.turn }()
	_, next, err := o.cfg.State.reach()
	if err != nil {
		return err
	}
	o.mu.Lock()
	if o.covers(s, gs) { // another request has extended the reach meanwhile
		o.mu.Unlock()
		return nil
	}
	r := o.logged
	if r.Session != s {
		r = o.leases.reachOf(s)
	}
	gs = append(o.pending, gs...) // another request may have removed gs from pending, and then failed
	exact := slices.ContainsFunc(gs, func(g Grant) bool { return g.Mode == Write }) && o.countExtension() <= exactExtensions && len(gs) <= lease.MaxRanges
	for _, g := range gs {
		switch {
		case g.Mode != Write:
			r.Leases = r.Leases.With(g.Ino, g.Mode, next)
		case exact:
			r.Leases = r.Leases.WithExactly(g.Ino)
		default: // beyond it may be numbers that are reserved for others
			r.Leases = r.Leases.With(g.Ino, Write, 0)
		}
		if o.leases.isWrittenDir(g.Ino) && g.Mode == Write {
			r.Leases = r.Leases.WithDirs(g.Ino)
		}
	}
	o.pending = nil
	o.mu.Unlock()
	return o.commit(r)
}

// countExtension returns the number of an extension within its burst. The caller holds tenure.mu.
func (o *ownReach) countExtension() int {
	if clock.Now().Sub(o.extended) > burstGap {
		o.burst = 0
	}
	o.burst, o.extended = o.burst+1, clock.Now()
	return o.burst
}

// covers reports whether the logged reach is that of s and covers gs. The caller holds tenure.mu.
func (o *ownReach) covers(s ids.Session, gs []Grant) bool {
	return o.logged.Session == s && !slices.ContainsFunc(gs, func(g Grant) bool {
		return !o.logged.Leases.Covers(g.Ino, g.Mode) || g.Mode == Write && o.leases.isWrittenDir(g.Ino) && !o.logged.Leases.Names(g.Ino)
	})
}

// confirmUnleased returns when session s may be told the applied state of ino. For this node's own session that needs a
// lease within the logged reach or a confirmation, because another leader may have taken over without this node
// knowing.
func (o *ownReach) confirmUnleased(ctx context.Context, s ids.Session, ino ids.Inode) error {
	o.mu.Lock()
	ss := o.sessions.get(s)
	h, held := o.leases.Find(s, ino)
	sure := ss == nil || ss.node != o.cfg.Self || held && o.covers(s, []Grant{{Ino: ino, Mode: h.Mode}})
	o.mu.Unlock()
	if sure {
		return nil
	}
	return o.confirm(ctx)
}

// commit puts a reach into the log. The caller holds the turn.
func (o *ownReach) commit(r meta.Reach) error {
	r.Leases = r.Leases.Bounded()
	// The proposal outlives the caller's context, because logged must not miss a reach that the log has.
	if _, err := o.propose(o.ctx, &meta.Command{Reach: &r}); err != nil {
		return err
	}
	o.mu.Lock()
	o.logged = r
	o.mu.Unlock()
	return nil
}

// tooWide reports whether the logged reach may have files that this node's session no longer writes, or has directories
// in which it no longer changes names. If this node died, others would wait for those needlessly.
func (o *ownReach) tooWide() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if changes := o.leases.WriteChanges(); o.logged.Leases.Write.Size() > 0 && (changes != o.changes || o.checked < o.extended) && clock.Now().Sub(o.checked) >= narrowEvery {
		o.changes, o.checked = changes, clock.Now()
		return true
	}
	return o.logged.Leases.Many && len(o.leases.writableDirs(o.logged.Session)) <= lease.MaxRanges || slices.ContainsFunc(o.logged.Leases.Dirs, func(dir ids.Inode) bool {
		h, held := o.leases.Find(o.logged.Session, dir)
		return !held || h.Mode != Write
	})
}

// narrow shrinks the logged reach if this node's session holds much less than it covers, or fewer write leases.
func (o *ownReach) narrow() {
	o.turn <- struct{}{}
	defer func() { <-o.turn }()
	o.mu.Lock()
	r := o.leases.reachOf(o.logged.Session)
	r.Leases = r.Leases.Bounded()
	much := 2*r.Leases.Size() <= o.logged.Leases.Size() && o.logged.Leases.Size() > 0 || r.Leases.Write.Size() < o.logged.Leases.Write.Size() ||
		len(r.Leases.Dirs) < len(o.logged.Leases.Dirs) || o.logged.Leases.Many && !r.Leases.Many
	if much {
		o.logged = r // ahead of the log, so that a new lease outside r extends the reach again
	}
	o.mu.Unlock()
	if much {
		_ = o.commit(r) // after a failure the log keeps the larger reach, which is safe
	}
}
