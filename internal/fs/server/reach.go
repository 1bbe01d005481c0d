package server

import (
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A leader mostly dies with its node, and then nobody can ask that node's client what
// it holds. So the log knows it: the client of the leader's own node gets no lease
// before its session's reach, in the log, covers it. The next leader makes others wait
// for that session only within its reach.
//
// It may be alive, and its leader not know that it is deposed. So a leader believes
// that another client has given a lease up only when it has been confirmed since: the
// client may have named the lease to the next leader, and use it. And what its own
// client is told without a lease is confirmed too.

// ownReach is the reach of this node's session. leadership.mu guards it, except for turn.
type ownReach struct {
	logged meta.Reach    // the log has this one, or a larger one
	untold []Grant       // are to be added
	turn   chan struct{} // a semaphore of one, held to change logged
}

func newOwnReach() ownReach { return ownReach{turn: make(chan struct{}, 1)} }

// offer gives a lease with an answer, if nobody is in the way, nor may be. The caller
// holds l.mu.
func (l *leadership) offer(s ids.Session, ino ids.Inode, m Mode) Grant {
	if ss := l.sessions[s]; l.barrier(m, []ids.Inode{ino}) != nil || ss == nil || ss.away || l.held(ino) {
		return Grant{Ino: ino}
	}
	return l.grantIfFree(s, ino, m)
}

// asItIs reports whether a directory is to be read as it is applied, without a lease,
// because a session apart may have one, though none for writing: so it cannot have changed
// the directory without the log.
func (l *leadership) asItIs(m Mode, ino ids.Inode) bool {
	l.mu.Lock()
	free := m != Read || l.barrier(m, []ids.Inode{ino}) == nil || slices.ContainsFunc(l.apart, func(a *apart) bool { return a.bars(m, ino) && a.reach.Names(ino) })
	l.mu.Unlock()
	if free {
		return false
	}
	a, err := l.s.cfg.State.GetAttr(ino)
	return err == nil && a.Mode&syscall.S_IFMT == syscall.S_IFDIR
}

// confirm returns nil if no other node led in a later term when it was called: a
// majority has answered this one since.
func (l *leadership) confirm(ctx context.Context) error {
	if _, err := l.s.cfg.Replica.ReadIndex(ctx); err != nil {
		return err
	}
	return l.still()
}

// leads is confirm for what does not depend on the state, as a renewal: it does not wait
// until all that is committed is applied, for which this node's disk may be too slow.
func (l *leadership) leads(ctx context.Context) error {
	if err := l.s.cfg.Replica.Confirm(ctx); err != nil {
		return err
	}
	return l.still()
}

// still returns nil if this node leads as it did.
func (l *leadership) still() error {
	// Another leader may have confirmed it.
	if leader, term := l.s.cfg.Replica.Leader(); leader != l.s.cfg.Self || term != l.term || l.ctx.Err() != nil {
		return errs.E(errs.NotLeader, "serve", "", "group %d is led by %v", l.s.cfg.Group, leader)
	}
	return nil
}

// upToDate returns when session s may be told about ino what is applied here. Another
// leader may have done what this one proposed, and this node's own client be the last
// to hear of it; only a lease excludes that.
func (l *leadership) upToDate(ctx context.Context, s ids.Session, ino ids.Inode) error {
	l.mu.Lock()
	ss := l.sessions[s]
	h, held := l.table.Find(s, ino)
	sure := ss == nil || ss.node != l.s.cfg.Self || held && l.told(s, []Grant{{Ino: ino, Mode: h.Mode}})
	l.mu.Unlock()
	if sure {
		return nil
	}
	return l.confirm(ctx)
}

// tell returns when session s may have these leases, and the inodes open: at once, but
// for new inodes of this node's own session. If it fails the leases stay in the table,
// as when an answer is lost: there may be older ones in use that they replace.
func (l *leadership) tell(ctx context.Context, s ids.Session, gs ...Grant) error {
	l.mu.Lock()
	ss := l.sessions[s]
	if ss == nil || ss.node != l.s.cfg.Self || l.told(s, gs) {
		l.mu.Unlock()
		return nil
	}
	l.reach.untold = append(l.reach.untold, gs...)
	l.mu.Unlock()
	select {
	case l.reach.turn <- struct{}{}:
	case <-ctx.Done():
		return errs.E(errs.Timeout, "lease", "", "the lease could not be replicated in time")
	case <-l.ctx.Done():
		return context.Cause(l.ctx)
	}
	defer func() { <-l.reach.turn }()
	_, next, err := l.s.cfg.State.reach()
	if err != nil {
		return err
	}
	l.mu.Lock()
	if l.told(s, gs) { // with another's
		l.mu.Unlock()
		return nil
	}
	r := l.reach.logged
	if r.Session != s {
		r = l.reachOf(s)
	}
	for _, g := range append(l.reach.untold, gs...) { // another may have taken these along, and failed
		upTo := next
		if g.Mode == Write { // beyond it may be numbers that are reserved for others
			upTo = 0
		}
		r.Leases = r.Leases.With(g.Ino, g.Mode, upTo)
		if l.dirs.written[g.Ino] && g.Mode == Write {
			r.Leases = r.Leases.WithDirs(g.Ino)
		}
	}
	l.reach.untold = nil
	l.mu.Unlock()
	return l.announce(r)
}

// told reports whether the log knows that s may have gs. The caller holds l.mu.
func (l *leadership) told(s ids.Session, gs []Grant) bool {
	return l.reach.logged.Session == s && !slices.ContainsFunc(gs, func(g Grant) bool {
		return !l.reach.logged.Leases.Covers(g.Ino, g.Mode) || g.Mode == Write && l.dirs.written[g.Ino] && !l.reach.logged.Leases.Names(g.Ino)
	})
}

// reachOf returns the narrowest reach that has all leases of a session. The caller holds l.mu.
func (l *leadership) reachOf(s ids.Session) meta.Reach {
	return meta.Reach{Session: s, Leases: l.table.Reach(s).WithDirs(l.dirsOf(s)...)}
}

// dirsOf returns the directories in which a session may change names, in order. The caller holds l.mu.
func (l *leadership) dirsOf(s ids.Session) (dirs []ids.Inode) {
	for ino := range l.dirs.written {
		if h, held := l.table.Find(s, ino); held && h.Mode == Write {
			dirs = append(dirs, ino)
		} else if len(l.table.Holders(ino)) == 0 {
			delete(l.dirs.written, ino)
		}
	}
	slices.Sort(dirs)
	return dirs
}

// announce puts a reach into the log. The caller has l.reach.turn.
func (l *leadership) announce(r meta.Reach) error {
	// Not given up with the caller: what is in force must be known.
	if _, err := l.propose(l.ctx, &meta.Command{Reach: &r}); err != nil {
		return err
	}
	l.mu.Lock()
	l.reach.logged = r
	l.mu.Unlock()
	return nil
}

// wide reports whether the log has directories in which this node's session changes no names any
// more: others would wait for it, should this node die.
func (l *leadership) wide() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reach.logged.Leases.Many && len(l.dirsOf(l.reach.logged.Session)) <= lease.MaxRanges || slices.ContainsFunc(l.reach.logged.Leases.Dirs, func(dir ids.Inode) bool {
		h, held := l.table.Find(l.reach.logged.Session, dir)
		return !held || h.Mode != Write
	})
}

// narrow makes the reach of this node's session smaller, if it holds much less than
// it did.
func (l *leadership) narrow() {
	l.reach.turn <- struct{}{}
	defer func() { <-l.reach.turn }()
	l.mu.Lock()
	r := l.reachOf(l.reach.logged.Session)
	much := 2*r.Leases.Size() <= l.reach.logged.Leases.Size() && l.reach.logged.Leases.Size() > 0 ||
		len(r.Leases.Dirs) < len(l.reach.logged.Leases.Dirs) || l.reach.logged.Leases.Many && !r.Leases.Many
	if much {
		l.reach.logged = r // before the log says so: what is outside is told again from now on
	}
	l.mu.Unlock()
	if much {
		_ = l.announce(r) // else the log goes on saying more than there is
	}
}
