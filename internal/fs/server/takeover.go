package server

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// takeover returns when the table has every lease of earlier terms that is still in use, except those that detached
// sessions may hold within their reach.
func (l *leadership) takeover() error {
	// Commit something of this term: with it everything committed before is
	// applied here, and this node surely led at some moment after its election.
	if _, err := l.proposer.propose(l.ctx, &meta.Command{Barrier: true}); err != nil {
		return err
	}
	l.watches.inheritAbandoned(&l.s.abandoned)
	if err := l.tx.restoreHolds(); err != nil {
		return err
	}
	own, err := l.expiry.restoreSessions()
	if err != nil {
		return err
	}
	return l.reach.reset(own) // the reach of the former leader must be replaced before the first new lease
}

// restoreSessions enters the log's sessions into the table, and returns this node's own, or 0. It waits until each has
// reported its leases, is detached or has ended.
func (se *sessionExpiry) restoreSessions() (own ids.Session, _ error) {
	open, err := se.cfg.State.sessions()
	if err != nil {
		return 0, err
	}
	former, next, err := se.cfg.State.reach()
	if err != nil {
		return 0, err
	}
	var wg sync.WaitGroup
	errc := make(chan error, len(open))
	for _, si := range open {
		ss := &session{id: si.ID, node: si.Node, renewed: se.began, client: newClientSession(si.UID)}
		if si.Node == se.cfg.Self {
			own = si.ID
		}
		losses, err := se.cfg.State.losses(si.ID)
		if err != nil {
			errc <- err
			break
		}
		se.mu.Lock()
		se.sessions.add(ss)
		switch {
		case si.Away != nil:
			se.detach(ss, si.Away.Leases, next).setAway(losses)
		case si.ID == former.Session && si.ID != own:
			se.detach(ss, former.Leases, next)
		default:
			wg.Go(func() { errc <- se.awaitReport(ss, next) })
		}
		se.mu.Unlock()
	}
	wg.Wait()
	close(errc)
	for err := range errc {
		if err != nil {
			return 0, err
		}
	}
	return own, nil
}

// awaitReport asks a session for its leases, and marks it away if it stays silent for too long. A report takes time in
// proportion to the leases, so the session is renewed from the first page on.
func (se *sessionExpiry) awaitReport(ss *session, next ids.Inode) error {
	req := TakeoverRequest{Caller: se.callerFor(ss.id), Limit: takeoverPage}
	for se.ctx.Err() == nil {
		se.mu.Lock()
		left := se.reportTimeLeft(ss)
		ss.away = left <= 0
		se.mu.Unlock()
		if left <= 0 {
			return se.expireUnreported(ss, next)
		}
		switch answered, why := se.reports.collectPage(ss, &req, left); {
		case why != "":
			return se.lifecycle.endSession(ss, why)
		case answered && req.After == 0:
			return nil
		case !answered && !clock.Sleep(se.ctx, 100*time.Millisecond):
		}
	}
	return context.Cause(se.ctx)
}

// expireUnreported marks a session away that has not reported its leases, and may therefore hold any.
func (se *sessionExpiry) expireUnreported(ss *session, next ids.Inode) error {
	if se.cfg.Patience() == 0 {
		return se.lifecycle.endSession(ss, "unresponsive when a new leader took over")
	}
	if _, err := se.propose(se.ctx, &meta.Command{Away: &meta.Away{Session: ss.id, Leases: lease.Everywhere()}}); err != nil {
		return err
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	se.detachAway(ss, lease.Everywhere(), next, losses{})
	return nil
}

// reportTimeLeft returns how much longer the leader waits for a session to report its leases. The caller holds
// tenure.mu.
func (se *sessionExpiry) reportTimeLeft(ss *session) time.Duration {
	if ss.renewable {
		return Term - clock.Awake().Sub(ss.renewed)
	}
	return max(se.since.Add(Term).Sub(clock.Now()), greetFor-clock.Awake().Sub(se.began))
}
