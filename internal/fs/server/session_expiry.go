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

// lockMode is the mode in which a lock request meets sessions apart. Like Read it ignores their read leases, and
// like Write it takes their write leases.
const lockMode = Write + 1

// losses says what other nodes have done while a session was away.
type losses = map[ids.Inode]meta.Loss

// lossBy returns what a request of mode m costs a session that is away.
func lossBy(m Mode) meta.Loss {
	if m == Read {
		return meta.Seen
	}
	return meta.Taken
}

// apart is a session whose leases are not in the table: of the node that led before, which
// is asked for them as all are, but need not have answered before others are served; or
// one that is away.
type apart struct {
	ss     *session
	reach  lease.Reach
	next   ids.Inode // no inode had this number yet, nor a greater one
	away   bool      // its leases for reading are void, those for writing can be taken
	losses losses
	kept   []ids.Inode // files that others have removed and that are kept for it
	over   bool        // it has named its leases, or has ended

	returning bool // it is naming its leases, which may include those on inodes that were only seen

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
		loss := a.losses[ino]
		return (loss < lossBy(m) || loss == meta.Seen && a.returning) && a.mayWrite(ino)
	}
	return ino < a.next && a.reach.Bars(ino, m)
}

func (a *apart) mayWrite(ino ids.Inode) bool { return ino < a.next && a.reach.Covers(ino, Write) }

// changed tells those who wait for news of it. The caller holds the leadership's mu.
func (a *apart) changed() {
	close(a.change)
	a.change = make(chan struct{})
}

// isAway notes that it is, and what was taken. The caller holds the leadership's mu.
func (a *apart) isAway(all losses) {
	a.away, a.losses, a.ss.away = true, all, true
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
		err := l.take(ctx, a, inos, lossBy(m))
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

// say has the log say that a session apart is away. Its caller is alone with it.
func (l *leadership) say(a *apart) error {
	if _, err := l.propose(l.ctx, &meta.Command{Away: &meta.Away{Session: a.ss.id, Leases: a.reach}}); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.answer(l.table.SessionEnded(clock.Now(), a.ss.id)) // a part of its leases may have been named
	a.isAway(losses{})
	wakeAll(l.locks.changed)
	return nil
}

// take takes leases or locks on inos from a session that is away.
func (l *leadership) take(ctx context.Context, a *apart, inos []ids.Inode, loss meta.Loss) error {
	return l.alone(ctx, a, func() error {
		l.mu.Lock()
		inos = slices.DeleteFunc(slices.Clone(inos), func(ino ids.Inode) bool {
			return a.over || loss != meta.Unlocked && (a.losses[ino] >= loss || !a.mayWrite(ino))
		})
		l.mu.Unlock()
		return l.record(a.ss, a.losses, inos, loss)
	})
}

// record adds to the losses of a session that is away, first in the log. If they become too many, it ends the session.
// Only one caller at a time changes them.
func (l *leadership) record(ss *session, all losses, inos []ids.Inode, loss meta.Loss) error {
	if len(inos) == 0 {
		return nil
	}
	if len(all)+len(inos) > meta.MaxTakes {
		return l.endSession(ss, "not renewed, and other nodes need many of its leases")
	}
	if _, err := l.propose(l.ctx, &meta.Command{Take: &meta.Take{Session: ss.id, Inos: inos, Loss: loss}}); err != nil {
		return err
	}
	if loss != meta.Unlocked {
		l.noteAbandoned(ss.id)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ino := range inos {
		all[ino] = max(all[ino], loss)
		wake(l.locks.changed, ino)
	}
	return nil
}

// await has a session apart name its leases as soon as its client is there, or ends it if
// it is wanted.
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
			return l.endSession(a.ss, "not renewed, and the cluster cannot wait for it any longer")
		case !away && left <= 0:
			err = l.alone(l.ctx, a, func() error { return l.say(a) })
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
	l.adoptFences(l.ctx, a.ss.node)
	fences, err := l.s.cfg.State.fences(a.ss.node)
	if err != nil {
		return err
	}
	l.mu.Lock()
	req := TakeoverRequest{Caller: Caller{Group: l.s.cfg.Group, Session: a.ss.id, Term: l.term}, Limit: takeoverPage, Away: a.away,
		Losses: map[meta.Loss][]ids.Inode{}, Fences: fences}
	for ino, loss := range a.losses {
		req.Losses[loss] = append(req.Losses[loss], ino)
	}
	a.returning = true
	wanted := a.ss.wanted || a.over
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if a.returning = false; req.Away && !a.over { // what it has named counts for nothing
			l.answer(l.table.SessionEnded(clock.Now(), a.ss.id))
		}
	}()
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
			return l.back(a, fences.Index)
		case !answered:
			return nil
		}
	}
}

// back makes a session apart one like the others, unless it has not heard of all fences. Its leases are in the table.
func (l *leadership) back(a *apart, heard uint64) error {
	ss := a.ss
	var orphans []ids.Inode
	if a.away {
		if err := l.record(ss, a.losses, ss.refusal.Unlock, meta.Unlocked); err != nil {
			return err
		}
		r, err := l.propose(l.ctx, &meta.Command{Back: ss.id, Heard: heard, At: int64(ss.refusal.At)})
		if err != nil || r.Fences != nil {
			return err
		}
		if orphans, err = l.s.cfg.State.orphans(ss.id); err != nil {
			return err
		}
		l.s.cfg.Log.Info("session resumed", "session", uint64(ss.id), "node", ss.node.String(), "taken", len(a.losses))
	}
	if ss.node == l.s.cfg.Self { // what it holds now is to be known as its other leases are
		l.reach.turn <- struct{}{}
		l.mu.Lock()
		r := l.reachOf(ss.id)
		l.mu.Unlock()
		err := l.announce(r)
		<-l.reach.turn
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
	wakeAll(l.locks.changed) // who wants one of its may have waited for its end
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
		if ss.node == l.s.cfg.Self && !ss.wanted && !ss.contested && len(l.table.Outstanding(ss.id)) == 0 {
			continue
		}
		ss.away = true
		l.begin(func() {
			for l.dismiss(ss) != nil && clock.Sleep(l.ctx, 100*time.Millisecond) {
			}
		})
	}
	for _, a := range l.apart { // each inode that others use costs them a log entry
		if a.reach.Unknown() && clock.Awake().Sub(l.began) > l.s.cfg.Patience() {
			l.want(a.ss.id)
		}
	}
}

// dismiss sets a silent session apart, when the log knows that it is away.
func (l *leadership) dismiss(ss *session) error {
	_, next, err := l.s.cfg.State.reach()
	if err != nil {
		return err
	}
	l.mu.Lock()
	reach := l.reachOf(ss.id).Leases
	l.mu.Unlock()
	// Only the clients of other volumes let their sessions expire on purpose.
	if reach.Size() == 0 && (l.s.cfg.Group != ids.RootGroup || l.s.cfg.Patience() == 0) {
		if any, err := l.s.cfg.State.keeps(ss.id); err != nil || !any {
			return l.endSession(ss, "not renewed, and it holds nothing")
		}
	}
	if _, err := l.propose(l.ctx, &meta.Command{Away: &meta.Away{Session: ss.id, Leases: reach}}); err != nil {
		return err
	}
	for all := (losses{}); ; {
		l.mu.Lock()
		wanted := l.wantedOf(ss.id, all)
		if len(wanted) == 0 {
			l.setAway(ss, reach, next, all)
			l.mu.Unlock()
			return nil
		}
		l.mu.Unlock()
		for loss, inos := range wanted {
			if err := l.record(ss, all, inos, loss); err != nil {
				return err
			}
		}
	}
}

// setAway drops the leases of a session that the log has marked away. The caller holds l.mu.
func (l *leadership) setAway(ss *session, reach lease.Reach, next ids.Inode, all losses) {
	if l.sessions[ss.id] != ss { // it has ended meanwhile
		return
	}
	l.part(ss, reach, next).isAway(all)
	l.answer(l.table.SessionEnded(clock.Now(), ss.id))
	wakeAll(l.waiters.freed)
	wakeAll(l.locks.changed)
	l.s.cfg.Log.Info("session not renewed: other nodes may take over its leases", "session", uint64(ss.id), "node", ss.node.String())
}

// wantedOf returns what the requests that wait for a session's write leases add to its losses. The caller holds l.mu.
func (l *leadership) wantedOf(id ids.Session, known losses) map[meta.Loss][]ids.Inode {
	wanted := map[meta.Loss][]ids.Inode{}
	for _, e := range l.table.Outstanding(id) {
		loss := meta.Seen
		if l.table.Changing(e.Ino) {
			loss = meta.Taken
		}
		if l.writes(id, e.Ino) && known[e.Ino] < loss {
			wanted[loss] = append(wanted[loss], e.Ino)
		}
	}
	return wanted
}

// bury ends the sessions of nodes that will not come back.
func (l *leadership) bury() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, ss := range l.sessions {
		if ss.away && (l.s.cfg.Left != nil && l.s.cfg.Left(ss.node) || ss.isGuest() && clock.Awake().Sub(ss.renewed) > guestAway) {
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
