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

// A client whose session has expired uses none of its leases. It usually comes back, because its machine has only
// stalled or was cut off. The leader therefore takes only the leases that others need, and not while they are
// reserved (reservation.go). The log records that the session
// is away, the reach of its write leases, and which of them were taken, so every later leader knows too. A client that
// returns learns what was taken, and continues unless it had changed those inodes.

// sessionExpiry detaches the sessions that are silent or have not reported to this leader, takes from them what others
// need, and resumes or ends them.
type sessionExpiry struct {
	*tenure
	propose     proposeFunc
	sessions    *sessionTable
	fences      *fencer
	leases      *leaseManager
	reach       *ownReach
	watches     *watchHub
	lockWaiters inodeWaiters
	lifecycle   *sessionLifecycle
	reports     *leaseReports

	since clock.Instant // no session of an earlier leadership was renewed later
	began clock.Instant // when this leadership began, on clock.Awake
}

// expireSilent starts to expire the sessions that were not renewed in time. This node's own session stays unless it
// blocks another, because a leader and its own client stall together.
func (se *sessionExpiry) expireSilent() {
	se.mu.Lock()
	defer se.mu.Unlock()
	for _, ss := range se.sessions.all() {
		if !ss.reported || ss.ending || ss.away || !ss.silent() {
			continue
		}
		if ss.node == se.cfg.Self && !ss.mustEnd && !ss.contested && len(se.leases.Outstanding(ss.id)) == 0 {
			continue
		}
		ss.away = true
		se.spawn(func() {
			for se.expire(ss) != nil && clock.Sleep(se.ctx, 100*time.Millisecond) {
			}
		})
	}
	for _, a := range se.sessions.allDetached() { // with an unknown reach, each inode that others use costs a log entry
		if a.reach.Unknown() && clock.Awake().Sub(se.began) > se.cfg.Patience() {
			se.sessions.endIfSilent(a.ss.id)
		}
	}
}

// expire commits that a silent session is away, and detaches it. A session that holds nothing is ended instead.
func (se *sessionExpiry) expire(ss *session) error {
	_, next, err := se.cfg.State.reach()
	if err != nil {
		return err
	}
	se.mu.Lock()
	reach := se.leases.reachOf(ss.id).Leases
	se.mu.Unlock()
	// Only the clients of other volumes let their sessions expire on purpose.
	if reach.Size() == 0 && (se.cfg.Group != ids.RootGroup || se.cfg.Patience() == 0) {
		if any, err := se.cfg.State.keeps(ss.id); err != nil || !any {
			return se.lifecycle.endSession(ss, "not renewed, and it holds nothing")
		}
	}
	if _, err := se.propose(se.ctx, &meta.Command{Away: &meta.Away{Session: ss.id, Leases: reach.Bounded()}}); err != nil {
		return err
	}
	for all := (losses{}); ; {
		se.mu.Lock()
		wanted := se.wantedLeases(ss.id, all)
		if len(wanted) == 0 || se.sessions.reservedFor(ss) > 0 {
			if len(wanted) > 0 {
				se.leases.dismissWaiters(ss.id)
			}
			se.detachAway(ss, reach, next, all)
			se.mu.Unlock()
			return nil
		}
		se.mu.Unlock()
		for loss, inos := range wanted {
			if err := se.recordLosses(ss, all, inos, loss); err != nil {
				return err
			}
		}
	}
}

// wantedLeases returns what the requests that wait for a session's write leases add to its losses. The caller holds tenure.mu.
func (se *sessionExpiry) wantedLeases(id ids.Session, known losses) map[meta.Loss][]ids.Inode {
	wanted := map[meta.Loss][]ids.Inode{}
	for _, e := range se.leases.Outstanding(id) {
		loss := meta.Seen
		if se.leases.Changing(e.Ino) {
			loss = meta.Taken
		}
		if se.leases.holdsWrite(id, e.Ino) && known[e.Ino] < loss {
			wanted[loss] = append(wanted[loss], e.Ino)
		}
	}
	return wanted
}

// detachAway detaches a session that the log has marked away, and drops its leases. The caller holds tenure.mu.
func (se *sessionExpiry) detachAway(ss *session, reach lease.Reach, next ids.Inode, all losses) {
	if se.sessions.get(ss.id) != ss { // it has ended meanwhile
		return
	}
	a := se.detach(ss, reach, next)
	a.setAway(all)
	a.open = se.leases.OpenedBy(ss.id)
	se.leases.dropSession(ss.id)
	se.leases.wakeAllWaiters()
	se.lockWaiters.wakeAll()
	se.cfg.Log.Info("session not renewed: other nodes may take over its leases", "session", uint64(ss.id), "node", ss.node.String())
}

// detach detaches a session, and starts the goroutine that supervises it. The caller holds tenure.mu.
func (se *sessionExpiry) detach(ss *session, reach lease.Reach, next ids.Inode) *detachedSession {
	a := se.sessions.detach(ss, reach, next)
	se.spawn(func() {
		if err := se.supervise(a); err != nil {
			se.end(err)
		}
	})
	return a
}

// supervise runs while a session is detached. It asks for the session's leases as soon as the client is reachable,
// marks the session away when its time is up, ends its reservation, and ends it if endIfSilent has demanded that.
func (se *sessionExpiry) supervise(a *detachedSession) error {
	for {
		se.mu.Lock()
		over, away, wanted, left, change := a.over, a.away, a.ss.mustEnd, se.reportTimeLeft(a.ss), a.change
		reserved, reservedFor := se.sessions.reservationOf(a.ss) > 0, se.sessions.reservedFor(a.ss)
		se.mu.Unlock()
		var err error
		switch {
		case over:
			return nil
		case se.ctx.Err() != nil:
			return context.Cause(se.ctx)
		case away && wanted:
			return se.lifecycle.endSession(a.ss, "not renewed, and the cluster cannot wait for it any longer")
		case !away && left <= 0:
			err = se.withLogTurn(se.ctx, a, func() error { return se.markAway(a) })
		case !away:
			err = se.askToResume(a)
			clock.Sleep(se.ctx, 100*time.Millisecond)
		case reserved && reservedFor == 0:
			err = se.endReservation(a)
		default:
			var recheck <-chan time.Time
			if reserved { // the patience may change meanwhile
				recheck = time.After(min(reservedFor, Term))
			}
			select {
			case <-recheck:
			case <-a.wakeup:
				err = se.withLogTurn(se.ctx, a, func() error { return se.askToResume(a) })
			case <-change:
			case <-se.ctx.Done():
			}
		}
		if err != nil {
			return err
		}
	}
}

// withLogTurn runs f while nobody else changes what the log says of a detached session.
func (se *sessionExpiry) withLogTurn(ctx context.Context, a *detachedSession, f func() error) error {
	select {
	case a.logTurn <- struct{}{}:
	case <-ctx.Done():
		return errs.E(errs.Timeout, "wait for a lease", "", "a node that was unresponsive has not reported its leases yet")
	case <-se.ctx.Done():
		return context.Cause(se.ctx)
	}
	defer func() { <-a.logTurn }()
	return f()
}

// markAway commits that a detached session is away. The caller holds its logTurn.
func (se *sessionExpiry) markAway(a *detachedSession) error {
	if _, err := se.propose(se.ctx, &meta.Command{Away: &meta.Away{Session: a.ss.id, Leases: a.reach}}); err != nil {
		return err
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	se.leases.dropSession(a.ss.id) // it may have reported a part of its leases
	a.setAway(losses{})
	se.lockWaiters.wakeAll()
	return nil
}

// takeFromAway takes leases or locks on inos from a session that is away.
func (se *sessionExpiry) takeFromAway(ctx context.Context, a *detachedSession, inos []ids.Inode, loss meta.Loss) error {
	return se.withLogTurn(ctx, a, func() error {
		se.mu.Lock()
		inos = slices.DeleteFunc(slices.Clone(inos), func(ino ids.Inode) bool {
			return a.over || loss != meta.Unlocked && (a.losses[ino] >= loss || !a.mayWrite(ino))
		})
		se.mu.Unlock()
		return se.recordLosses(a.ss, a.losses, inos, loss)
	})
}

// recordLosses adds to the losses of a session that is away, first in the log. If they become too many, it ends the session.
// Only one caller at a time changes them.
func (se *sessionExpiry) recordLosses(ss *session, all losses, inos []ids.Inode, loss meta.Loss) error {
	if len(inos) == 0 {
		return nil
	}
	if len(all)+len(inos) > meta.MaxTakes {
		return se.lifecycle.endSession(ss, "not renewed, and other nodes need many of its leases")
	}
	if _, err := se.propose(se.ctx, &meta.Command{Take: &meta.Take{Session: ss.id, Inos: inos, Loss: loss}}); err != nil {
		return err
	}
	if loss != meta.Unlocked {
		se.watches.recordAbandoned(ss.id)
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	for _, ino := range inos {
		all[ino] = max(all[ino], loss)
		se.lockWaiters.wake(ino)
	}
	return nil
}

// askToResume asks a detached session for all its leases, and resumes it if it reports them. An incomplete report of a
// session that is away is discarded. It is no error if the client does not answer.
func (se *sessionExpiry) askToResume(a *detachedSession) error {
	se.fences.adopt(se.ctx, a.ss.node)
	fences, err := se.cfg.State.fences(a.ss.node)
	if err != nil {
		return err
	}
	se.mu.Lock()
	req := TakeoverRequest{Caller: se.callerFor(a.ss.id), Limit: takeoverPage, Away: a.away,
		Losses: map[meta.Loss][]ids.Inode{}, Fences: fences, Reserved: se.sessions.hasOnlyMetSuccessors(a)}
	for ino, loss := range a.losses {
		if ino != reservationOver {
			req.Losses[loss] = append(req.Losses[loss], ino)
		}
	}
	a.returning = true
	wanted := a.ss.mustEnd || a.over
	se.mu.Unlock()
	defer func() {
		se.mu.Lock()
		defer se.mu.Unlock()
		if a.returning = false; req.Away && !a.over { // the report is incomplete, and is discarded
			se.leases.dropSession(a.ss.id)
		}
	}()
	if wanted && req.Away {
		return nil
	}
	for {
		se.mu.Lock()
		left := se.reportTimeLeft(a.ss)
		se.mu.Unlock()
		if req.Away {
			left = takeoverLimit
		}
		switch answered, why := se.reports.collectPage(a.ss, &req, max(left, 0)); {
		case why != "":
			return se.lifecycle.endSession(a.ss, why)
		case answered && req.After == 0:
			return se.resume(a, fences.Index)
		case !answered:
			return nil
		}
	}
}

// resume reattaches a session whose leases are in the table again, unless its node has not heard of all fences.
func (se *sessionExpiry) resume(a *detachedSession, heard uint64) error {
	ss := a.ss
	var orphans []ids.Inode
	if a.away {
		if err := se.recordLosses(ss, a.losses, ss.refusal.Unlock, meta.Unlocked); err != nil {
			return err
		}
		r, err := se.propose(se.ctx, &meta.Command{Back: ss.id, Heard: heard, At: int64(ss.refusal.At)})
		if err != nil || r.Fences != nil {
			return err
		}
		if orphans, err = se.cfg.State.orphans(ss.id); err != nil {
			return err
		}
		se.cfg.Log.Info("session resumed", "session", uint64(ss.id), "node", ss.node.String(), "taken", len(a.losses))
	}
	if ss.node == se.cfg.Self { // the log must cover the leases that it has reported
		if err := se.reach.reset(ss.id); err != nil {
			return err
		}
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	// Removed files that the session does not have open are freed once it has acknowledged its pending requests,
	// which may open more. The state lacks removals that have not committed yet, so a.kept supplies those.
	ss.orphans = slices.DeleteFunc(distinct(slices.Concat(orphans, a.kept)), func(ino ids.Inode) bool {
		return slices.Contains(se.leases.Openers(ino), ss.id)
	})
	ss.away, ss.mustEnd, ss.forfeited, ss.renewable, ss.reported = false, false, false, true, true
	ss.renewed = max(ss.renewed, clock.Awake())
	se.sessions.reattach(ss.id)
	se.lockWaiters.wakeAll() // a request for one of its locks may have waited for its end
	return nil
}
