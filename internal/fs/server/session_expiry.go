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

// A client that is silent for longer than its session lasts uses nothing of what it has.
// Mostly it comes back: its machine stood still, was very busy, or was cut off. So nothing
// is taken from it but what others want. The log knows that it is away, where its leases
// for writing are, and which were taken; and so does every later leader. When the client
// is there again it hears what was taken, and goes on unless it had changed just that.
//
// Locks cannot be taken by halves, for programs go by them: who wants one ends the session.

// apart is a session whose leases are not in the table: of the node that led before, which
// is asked for them as all are, but need not have answered before others are served; or
// one that is away.
type apart struct {
	ss    *session
	reach lease.Reach
	next  ids.Inode   // no inode had this number yet, nor a greater one
	away  bool        // its leases for reading are void, those for writing can be taken
	taken []ids.Inode // sorted
	kept  []ids.Inode // files that others have removed and that are kept for it
	over  bool        // it has named its leases, or has ended

	change  chan struct{} // closed when one of these three changed
	there   chan struct{} // poked when its client is there, or it is wanted
	changes chan struct{} // semaphore of one, for who changes what the log says of it
}

func errAway(s ids.Session) error {
	return errs.E(errs.Busy, "serve", "", "session %d has to be renewed first", s)
}

// gone is what a request hears that waited when the leases of its session were dropped.
func (l *leadership) gone(s ids.Session) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sessions[s] != nil {
		return errAway(s)
	}
	return errs.E(errs.Stale, "serve", "", "session %d has ended", s)
}

func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// bars reports whether the session may have a lease that excludes one of mode m on ino.
func (a *apart) bars(m Mode, ino ids.Inode) bool {
	if a.away {
		_, taken := slices.BinarySearch(a.taken, ino)
		return !taken && ino < a.next && a.reach.Covers(ino, Write)
	}
	return ino < a.next && a.reach.Bars(ino, m)
}

// changed tells those who wait for news of it. The caller holds the leadership's mu.
func (a *apart) changed() {
	close(a.change)
	a.change = make(chan struct{})
}

// isAway notes that it is, and what was taken. The caller holds the leadership's mu.
func (a *apart) isAway(taken []ids.Inode) {
	a.away, a.taken, a.ss.away = true, taken, true
	a.changed()
}

// part sets a session apart. The caller holds l.mu.
func (l *leadership) part(ss *session, reach lease.Reach, next ids.Inode) *apart {
	a := &apart{ss: ss, reach: reach, next: next, change: make(chan struct{}), there: make(chan struct{}, 1), changes: make(chan struct{}, 1)}
	ss.greeted, ss.taken = false, false
	l.apart = append(l.apart, a)
	l.begin(func() {
		if err := l.await(a); err != nil {
			l.end(err)
		}
	})
	return a
}

// rejoin ends that a session is apart. The caller holds l.mu.
func (l *leadership) rejoin(id ids.Session) {
	if a := l.apartOf(id); a != nil {
		l.apart = slices.DeleteFunc(slices.Clone(l.apart), func(b *apart) bool { return a == b })
		a.over = true
		a.changed()
	}
}

// apartOf returns a session if it is apart. The caller holds l.mu.
func (l *leadership) apartOf(id ids.Session) *apart {
	if i := slices.IndexFunc(l.apart, func(a *apart) bool { return a.ss.id == id }); i >= 0 {
		return l.apart[i]
	}
	return nil
}

// openersApart returns the sessions that are away and for which ino is kept when it is removed,
// for they may have it open. They may be away for long, and mostly do not: so it is not done
// for many files, whose space others want. The caller holds l.mu.
func (l *leadership) openersApart(ino ids.Inode) (ss []ids.Session) {
	for _, a := range l.apart {
		if slices.Contains(a.kept, ino) { // another of its names, or another attempt
			ss = append(ss, a.ss.id)
		} else if a.away && ino < a.next && a.reach.Bars(ino, Write) && len(a.kept) < meta.MaxTaken {
			a.kept = append(a.kept, ino)
			ss = append(ss, a.ss.id)
		}
	}
	return ss
}

// barrier returns a session apart that may have a lease which excludes one of mode m on
// any of inos; nil: there is none. The caller holds l.mu.
func (l *leadership) barrier(m Mode, inos []ids.Inode) *apart {
	for _, a := range l.apart {
		if slices.ContainsFunc(inos, func(ino ids.Inode) bool { return a.bars(m, ino) }) {
			return a
		}
	}
	return nil
}

// settled waits until no session apart has a lease that excludes one of mode m on any of
// inos, or takes it for session s: not if that is away itself by now. The caller holds l.mu,
// which is let go of meanwhile.
func (l *leadership) settled(ctx context.Context, s ids.Session, m Mode, inos []ids.Inode) error {
	for {
		if ss := l.sessions[s]; ss != nil && ss.away {
			return errAway(s)
		}
		a := l.barrier(m, inos)
		if a == nil {
			return nil
		}
		if !a.away {
			if err := l.news(ctx, a); err != nil {
				return err
			}
			continue
		}
		l.mu.Unlock()
		err := l.take(ctx, a, inos)
		l.mu.Lock()
		if err != nil {
			return err
		}
	}
}

// news waits until there is some of a session apart. The caller holds l.mu, which is let
// go of meanwhile.
func (l *leadership) news(ctx context.Context, a *apart) error {
	change := a.change
	l.mu.Unlock()
	defer l.mu.Lock()
	select {
	case <-change:
		return nil
	case <-ctx.Done():
		return errs.E(errs.Timeout, "wait for a lease", "", "the session of an unresponsive node has not ended yet")
	case <-l.ctx.Done():
		return context.Cause(l.ctx)
	}
}

// alone has f run while nobody else changes what the log says of a session apart.
func (l *leadership) alone(ctx context.Context, a *apart, f func() error) error {
	select {
	case a.changes <- struct{}{}:
	case <-ctx.Done():
		return errs.E(errs.Timeout, "wait for a lease", "", "a node that was unresponsive has not reported its leases yet")
	case <-l.ctx.Done():
		return context.Cause(l.ctx)
	}
	defer func() { <-a.changes }()
	return f()
}

// say has the log say that a session apart is away, and what was taken from it. Its caller
// is alone with it.
func (l *leadership) say(a *apart, taken []ids.Inode) error {
	if _, err := l.propose(l.ctx, &meta.Command{Away: &meta.Away{Session: a.ss.id, Leases: a.reach, Taken: taken}}); err != nil {
		return err
	}
	l.mu.Lock()
	if !a.away { // a part of its leases may have been named
		l.answer(l.table.SessionEnded(clock.Now(), a.ss.id))
	}
	a.isAway(taken)
	l.mu.Unlock()
	return nil
}

// take takes leases on inos from a session that is away.
func (l *leadership) take(ctx context.Context, a *apart, inos []ids.Inode) error {
	return l.alone(ctx, a, func() error {
		l.mu.Lock()
		taken := slices.Clone(a.taken)
		for _, ino := range inos {
			if !a.over && a.bars(Read, ino) {
				taken = append(taken, ino)
			}
		}
		more := len(taken) > len(a.taken)
		l.mu.Unlock()
		switch {
		case !more:
			return nil
		case len(taken) > meta.MaxTaken:
			return l.endSession(a.ss, "not renewed, and other nodes need many of its leases")
		}
		slices.Sort(taken)
		return l.say(a, taken)
	})
}

// await has a session apart name its leases as soon as its client is there, or ends it if
// somebody wants its locks.
func (l *leadership) await(a *apart) error {
	for {
		l.mu.Lock()
		over, away, wanted, left, change := a.over, a.away, a.ss.wanted, l.patience(a.ss), a.change
		l.mu.Unlock()
		var err error
		switch {
		case over:
			return nil
		case l.ctx.Err() != nil:
			return context.Cause(l.ctx)
		case away && wanted:
			return l.endSession(a.ss, "not renewed, and another node needs its locks or is waiting for it to end")
		case !away && left <= 0:
			err = l.alone(l.ctx, a, func() error { return l.say(a, nil) })
		case !away:
			err = l.welcome(a)
			clock.Sleep(l.ctx, 100*time.Millisecond)
		default:
			select {
			case <-a.there:
				err = l.alone(l.ctx, a, func() error { return l.welcome(a) })
			case <-change:
			case <-l.ctx.Done():
			}
		}
		if err != nil {
			return err
		}
	}
}

// welcome has a session apart name its leases, all of them or none. If it does not answer,
// that is no error.
func (l *leadership) welcome(a *apart) error {
	l.mu.Lock()
	req := TakeoverRequest{Caller: Caller{Group: l.s.cfg.Group, Session: a.ss.id, Term: l.term}, Limit: takeoverPage, Away: a.away, Taken: a.taken}
	wanted := a.ss.wanted || a.over
	l.mu.Unlock()
	if wanted && req.Away {
		return nil
	}
	for {
		l.mu.Lock()
		left := l.patience(a.ss)
		l.mu.Unlock()
		if req.Away {
			left = takeoverLimit
		}
		switch answered, why := l.greet(a.ss, &req, max(left, 0)); {
		case why != "":
			return l.endSession(a.ss, why)
		case answered && req.After == 0:
			return l.back(a)
		case !answered:
			if req.Away { // what it has named counts for nothing
				l.mu.Lock()
				l.answer(l.table.SessionEnded(clock.Now(), a.ss.id))
				l.mu.Unlock()
			}
			return nil
		}
	}
}

// back makes a session apart one like the others. Its leases are in the table.
func (l *leadership) back(a *apart) error {
	ss := a.ss
	var orphans []ids.Inode
	if a.away {
		if _, err := l.propose(l.ctx, &meta.Command{Back: ss.id}); err != nil {
			return err
		}
		var err error
		if orphans, err = l.s.cfg.State.orphans(ss.id); err != nil {
			return err
		}
		l.s.cfg.Log.Info("session resumed", "session", uint64(ss.id), "node", ss.node.String(), "taken", len(a.taken))
	}
	if ss.node == l.s.cfg.Self { // what it holds now is to be known as its other leases are
		l.telling <- struct{}{}
		l.mu.Lock()
		r := l.reachOf(ss.id)
		l.mu.Unlock()
		err := l.announce(r)
		<-l.telling
		if err != nil {
			return err
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// Removed files that the session does not have open are freed once it has acknowledged its pending requests,
	// which may open more. The state lacks removals that have not committed yet, so a.kept supplies those.
	ss.left = slices.DeleteFunc(distinct(slices.Concat(orphans, a.kept)), func(ino ids.Inode) bool {
		return slices.Contains(l.table.Openers(ino), ss.id)
	})
	ss.away, ss.wanted, ss.greeted, ss.taken = false, false, true, true
	ss.renewed = max(ss.renewed, clock.Awake())
	l.rejoin(ss.id)
	wakeAll(l.locks) // who wants one of its may have waited for its end
	return nil
}

// silent reports whether a session was not renewed in time. The caller holds l.mu.
func (l *leadership) silent(ss *session) bool { return clock.Awake().Sub(ss.renewed) > Term }

// expire sets sessions apart that were not renewed in time. This node's own stays, unless
// it is in somebody's way: leader and client stand still together.
func (l *leadership) expire() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ss := range l.sessions {
		if !ss.taken || ss.ending || ss.away || !l.silent(ss) {
			continue
		}
		do := l.dismiss
		if ss.node == l.s.cfg.Self {
			if !ss.wanted && len(l.table.Outstanding(ss.id)) == 0 {
				continue
			}
			do = func(ss *session) error { return l.endSession(ss, "not renewed, and another node needs what it holds") }
			ss.ending = true
		} else {
			ss.away = true
		}
		l.begin(func() {
			for do(ss) != nil && clock.Sleep(l.ctx, 100*time.Millisecond) {
			}
		})
	}
}

// dismiss sets a silent session apart, when the log knows that it is away.
func (l *leadership) dismiss(ss *session) error {
	_, next, err := l.s.cfg.State.reach()
	if err != nil {
		return err
	}
	c := meta.Away{Session: ss.id}
	for {
		l.mu.Lock()
		c.Leases, c.Taken = l.reachOf(ss.id).Leases, l.wantedOf(ss.id)
		l.mu.Unlock()
		if len(c.Taken) > meta.MaxTaken {
			return l.endSession(ss, "not renewed, and other nodes need many of its leases")
		}
		if c.Leases.Size() == 0 {
			if any, err := l.s.cfg.State.keeps(ss.id); err != nil || !any {
				return l.endSession(ss, "not renewed, and it holds nothing")
			}
		}
		if _, err := l.propose(l.ctx, &meta.Command{Away: &c}); err != nil {
			return err
		}
		l.mu.Lock()
		if subset(l.wantedOf(ss.id), c.Taken) { // else somebody has come to want more
			break
		}
		l.mu.Unlock()
	}
	defer l.mu.Unlock()
	if l.sessions[ss.id] != ss { // its node has opened another
		return nil
	}
	l.part(ss, c.Leases, next).isAway(c.Taken)
	l.answer(l.table.SessionEnded(clock.Now(), ss.id))
	wakeAll(l.freed)
	l.s.cfg.Log.Info("session not renewed: other nodes may take over its leases", "session", uint64(ss.id), "node", ss.node.String())
	return nil
}

// wantedOf returns, in order, the inodes of which a session is to give leases for writing
// up. The caller holds l.mu.
func (l *leadership) wantedOf(id ids.Session) (inos []ids.Inode) {
	for _, e := range l.table.Outstanding(id) {
		if h, held := l.table.Find(id, e.Ino); held && h.Mode == Write {
			inos = append(inos, e.Ino)
		}
	}
	return inos
}

// fence ends a silent node's session.
func (s *Server) fence(_ context.Context, _ ids.Node, q *FenceRequest) (Empty, error) {
	l, err := s.leading()
	if err != nil {
		return Empty{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, ss := range l.sessions {
		if ss.node == q.Node && !l.want(id) {
			return Empty{}, errs.E(errs.Busy, "fence", "", "%v is still responsive", q.Node)
		}
	}
	return Empty{}, nil
}

// bury ends the sessions of nodes that will not come back.
func (l *leadership) bury() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, ss := range l.sessions {
		if ss.away && l.s.cfg.Left != nil && l.s.cfg.Left(ss.node) {
			l.want(id)
		}
	}
}

// want reports whether a session that has a lock in somebody's way is silent; then it ends,
// or goes on without delay. The caller holds l.mu.
func (l *leadership) want(id ids.Session) bool {
	if id == 0 { // the lock belongs to a domain
		return false
	}
	ss, a := l.sessions[id], l.apartOf(id)
	if ss != nil && a == nil && !ss.away && !l.silent(ss) {
		return false
	}
	if ss != nil {
		ss.wanted = true
	}
	if a != nil {
		poke(a.there)
	}
	return true
}
