package server

import (
	"cmp"
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A session that is away may have changes that exist nowhere else, and programs that rely on their locks. Its write leases
// and locks therefore stay reserved for a while (P13). Only the successors of its node's jobs and servers take them at once.

const (
	// Reservation is how long that lasts after the session's last renewal, unless the patience is less than twice as long.
	Reservation = 90 * time.Second
	// reservationOver is the inode whose loss tells later leaders that a reservation has ended. No file has this number.
	reservationOver ids.Inode = 0
	// stuckGap is how long after a refused renewal the next refusal continues the same episode. It exceeds the cycle of
	// a client that ignores a recall, expires and resumes.
	stuckGap = 30 * time.Second
)

// stuckness records since when a session has been refused renewals because it leaves recalls unanswered. Its times are of
// clock.Awake.
type stuckness struct{ since, last clock.Instant }

func (s *stuckness) note(now clock.Instant) {
	if s.last == 0 || now.Sub(s.last) > stuckGap {
		s.since = now
	}
	s.last = now
}

// silentSince returns when a session's reservation begins. A client that resumes without answering its recalls gains no
// new one. The caller holds tenure.mu.
func (ss *session) silentSince() clock.Instant {
	if ss.stuck.last != 0 && ss.renewed.Sub(ss.stuck.last) <= stuckGap {
		return min(ss.renewed, ss.stuck.since)
	}
	return ss.renewed
}

// reservationOf returns how long a session's reservation lasts in all, or 0. The caller holds tenure.mu, as for reservedFor.
func (st *sessionTable) reservationOf(ss *session) time.Duration {
	a, length := st.detachedOf(ss.id), min(cmp.Or(st.cfg.Reservation, Reservation), st.cfg.Patience()/2)
	switch {
	case length <= Term, ss.forfeited, a != nil && a.losses[reservationOver] != 0:
		return 0
	case ss.isVisitor(): // another site's failure must harm nothing here (P15)
		return 0
	case ss.client == nil:
		return length
	case a != nil && a.reach.Unknown(): // a client node could stop a whole volume by ignoring its new leader
		return 0
	case st.cfg.Clients.allowsOffline(st.cfg.Group): // its disk keeps its changes, and it works on without its leases
		return 0
	}
	return length
}

// reservedFor returns how much longer the write leases and locks of a silent session are reserved.
func (st *sessionTable) reservedFor(ss *session) time.Duration {
	if length := st.reservationOf(ss); length > 0 {
		return max(0, length-clock.Awake().Sub(ss.silentSince()))
	}
	return 0
}

// hasOnlyMetSuccessors reports whether all that a session has lost was taken within its reservation. Until the upgrade is
// finalized, any program on a node of release 0.5 may have done that. The caller holds tenure.mu.
func (st *sessionTable) hasOnlyMetSuccessors(a *detachedSession) bool {
	return a.away && a.ss.losesInPart() && st.reservedFor(a.ss) > 0 && st.cfg.rules() > meta.Rules05
}

type callerKey struct{}

// withCaller tells the waits of a request whose it is.
func withCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// callerIn returns the zero Caller for the leader's own work.
func callerIn(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// reserves reports whether ctx's request must leave a silent session's write leases and locks alone. The caller holds
// tenure.mu, which may be released meanwhile.
func (st *sessionTable) reserves(ctx context.Context, silent *session) bool {
	if st.reservedFor(silent) == 0 {
		return false
	}
	c := callerIn(ctx)
	if asker := st.get(c.Session); asker != nil && asker.client == nil {
		if !c.Waits || c.Replaces != 0 && st.isFenced(silent.node, func(f meta.Fences) bool { return f.Has(c.Replaces, 0) }) {
			return false
		}
	}
	silent.holdsUp = true
	return true
}

// reservesLock is reserves for a lock. That of a fenced job is free for everybody.
func (st *sessionTable) reservesLock(ctx context.Context, silent *session, held *meta.Lock) bool {
	return st.reserves(ctx, silent) && !st.isFenced(silent.node, func(f meta.Fences) bool { return f.MayHold(held) })
}

// isFenced tests the fences of a node. The caller holds tenure.mu, which is released meanwhile.
func (st *sessionTable) isFenced(n ids.Node, test func(meta.Fences) bool) bool {
	st.mu.Unlock()
	defer st.mu.Lock()
	f, err := st.cfg.State.fences(n)
	return err == nil && test(f) // after an error the request waits, and asks again
}

// awaitReservation delays a request that a reservation keeps out. A client is sent away at once and asks again, because
// its waiting calls would otherwise use up those that it needs for other files. The caller holds tenure.mu, which may be
// released meanwhile.
func (st *sessionTable) awaitReservation(ctx context.Context, a *detachedSession) error {
	c := callerIn(ctx)
	asker := st.get(c.Session)
	if asker == nil {
		if a.over || st.reservedFor(a.ss) == 0 { // it has changed while reserves has read the fences
			return nil
		}
		return st.awaitChange(ctx, a)
	}
	class := errs.Reserved
	if !c.Waits || asker.isVisitor() { // the class may not reach it
		class = errs.Busy
	}
	return errs.E(class, "", "", "%v does not answer, and may have changes to the file that it has not sent yet. It keeps the file for at most %v more",
		a.ss.node, st.reservedFor(a.ss).Round(time.Second)).WithRemedy("if it will not return soon: sudo unum fence id:%v", a.ss.node)
}

// endReservation commits that the reservation of a session that is away has ended.
func (se *sessionExpiry) endReservation(a *detachedSession) error {
	err := se.withLogTurn(se.ctx, a, func() error { return se.recordLosses(a.ss, a.losses, []ids.Inode{reservationOver}, meta.Seen) })
	se.mu.Lock()
	defer se.mu.Unlock()
	a.notify()
	se.lockWaiters.wakeAll()
	return err
}
