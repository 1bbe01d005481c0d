package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

const falseClaim = "it claims leases that another session holds"

// takeover makes sure that no lease given before this term is in use unknown, but
// those that sessions apart may have within their reach.
func (l *leadership) takeover() error {
	// Commit something of this term: with it everything committed before is
	// applied here, and this node surely led at some moment after its election.
	if _, err := l.propose(l.ctx, &meta.Command{Barrier: true}); err != nil {
		return err
	}
	l.beginWatches()
	if err := l.restoreHold(); err != nil {
		return err
	}
	open, err := l.s.cfg.State.sessions()
	if err != nil {
		return err
	}
	former, next, err := l.s.cfg.State.reach()
	if err != nil {
		return err
	}
	var own ids.Session
	var wg sync.WaitGroup
	errc := make(chan error, len(open))
	for _, si := range open {
		ss := &session{id: si.ID, node: si.Node, renewed: l.began, client: newClientSession(si.UID)}
		if si.Node == l.s.cfg.Self {
			own = si.ID
		}
		losses, err := l.s.cfg.State.losses(si.ID)
		if err != nil {
			errc <- err
			break
		}
		l.mu.Lock()
		l.sessions[si.ID] = ss
		switch {
		case si.Away != nil:
			l.part(ss, si.Away.Leases, next).isAway(losses)
		case si.ID == former.Session && si.ID != own:
			l.part(ss, former.Leases, next)
		default:
			wg.Go(func() { errc <- l.takeSession(ss, next) })
		}
		l.mu.Unlock()
	}
	wg.Wait()
	close(errc)
	for err := range errc {
		if err != nil {
			return err
		}
	}
	// What the log has said until now is over when the first new lease is given.
	l.reach.turn <- struct{}{} // this node's session may be away, and named its leases just now
	defer func() { <-l.reach.turn }()
	l.mu.Lock()
	r := l.reachOf(own)
	l.mu.Unlock()
	return l.announce(r)
}

// takeSession has one session name its leases, or marks it away when it has been silent for too
// long. Once it has begun, which takes as long as it has leases, it is renewed as any other.
func (l *leadership) takeSession(ss *session, next ids.Inode) error {
	req := TakeoverRequest{Caller: Caller{Group: l.s.cfg.Group, Session: ss.id, Term: l.term}, Limit: takeoverPage}
	for l.ctx.Err() == nil {
		l.mu.Lock()
		left := l.patience(ss)
		ss.away = left <= 0
		l.mu.Unlock()
		if left <= 0 {
			return l.dismissUnknown(ss, next)
		}
		switch answered, why := l.greet(ss, &req, left); {
		case why != "":
			return l.endSession(ss, why)
		case answered && req.After == 0:
			return nil
		case !answered && !clock.Sleep(l.ctx, 100*time.Millisecond):
		}
	}
	return context.Cause(l.ctx)
}

// dismissUnknown marks a session away that has not named its leases, so that it may hold any.
func (l *leadership) dismissUnknown(ss *session, next ids.Inode) error {
	if l.s.cfg.Patience() == 0 {
		return l.endSession(ss, "unresponsive when a new leader took over")
	}
	if _, err := l.propose(l.ctx, &meta.Command{Away: &meta.Away{Session: ss.id, Leases: lease.Everywhere()}}); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.setAway(ss, lease.Everywhere(), next, losses{})
	return nil
}

// patience is for how long a session is still waited for that has to name its leases. The
// caller holds l.mu.
func (l *leadership) patience(ss *session) time.Duration {
	if ss.greeted {
		return Term - clock.Awake().Sub(ss.renewed)
	}
	return max(l.since.Add(Term).Sub(clock.Now()), greetFor-clock.Awake().Sub(l.began))
}

// greet has a session name one page of its leases, and req ask for the next one; 0: there
// is none. Why says that the session is over.
func (l *leadership) greet(ss *session, req *TakeoverRequest, limit time.Duration) (answered bool, why string) {
	ctx, cancel := context.WithTimeout(l.ctx, min(limit, takeoverLimit))
	defer cancel()
	var r TakeoverReply
	refused, err := l.askClaims(ctx, ss, req, &r)
	switch {
	case err != nil:
		return false, ""
	case refused != nil:
		return true, refused.Error()
	case r.Unknown:
		return true, "its node does not recognize it"
	case req.Away && !l.recallReaders(ctx, ss, r.Held):
		return false, ""
	case !l.reclaim(ss, &r):
		return true, falseClaim
	}
	req.After = r.More
	return true, ""
}

// recallReaders recalls the read leases that others have got on inodes whose write lease a returning session keeps.
// It reports whether none is left.
func (l *leadership) recallReaders(ctx context.Context, ss *session, held []Reclaimed) bool {
	var inos []ids.Inode
	l.mu.Lock()
	a := l.apartOf(ss.id)
	for _, h := range held {
		if a != nil && ss.losesInPart() && a.losses[h.Ino] == meta.Seen {
			inos = append(inos, h.Ino)
		}
	}
	unknown := slices.ContainsFunc(l.apart, func(b *apart) bool { return !b.away })
	l.mu.Unlock()
	if len(inos) == 0 {
		return true
	}
	select {
	case <-l.ready:
	default:
		unknown = true
	}
	if unknown { // not all readers have named their leases yet
		return false
	}
	e, err := l.ask(ctx, 0, Write, nil, func(now clock.Instant, ticket uint64) []lease.Effect {
		return l.table.Claim(now, ticket, inos, 0, nil)
	})
	l.unclaim(e.Ticket) // apart.returning keeps new readers out
	return err == nil
}

// reclaim puts what a session holds into the table. It cannot meet a conflict
// unless somebody lies. Renewals need not wait until it is done.
func (l *leadership) reclaim(ss *session, r *TakeoverReply) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	ss.greeted = !ss.away                // it is renewed from now on, but for one that is to be whole before
	if ss.client != nil && r.More != 0 { // renewals would let it delay the takeover without limit
		ss.greeted = false
	}
	for _, h := range r.Held {
		l.overrule(ss, h)
		if h.Mode != Read && h.Mode != Write || l.grantIfFree(ss.id, h.Ino, h.Mode).Mode < h.Mode {
			if ss.client != nil {
				l.auditSession(ss, "claim leases", meta.NotPermitted(falseClaim))
			}
			return false
		}
		if h.Dir {
			l.dirs.written[h.Ino] = true
		}
		if h.Locks {
			l.locksOf(h.Ino).told = ss.id
		}
		l.mu.Unlock()
		l.mu.Lock()
	}
	for _, ino := range r.Open {
		l.table.NoteOpen(ss.id, ino)
	}
	ss.taken, ss.sent = r.More == 0, r.Sent
	if ss.losesInPart() {
		ss.refusal = r.Refusal
	}
	return true
}
