package server

import (
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// visitorAway is how long the session of a visiting client can resume. No removal of a node would ever end it.
const visitorAway = 24 * time.Hour

// session is the leader's record of one open session. tenure.mu guards the fields that change.
type session struct {
	id      ids.Session
	node    ids.Node
	renewed clock.Instant // of clock.Awake
	steps   uint64        // of its last renewal
	sent    uint64        // TakeoverReply.Sent
	refusal Refusal       // of its last TakeoverReply
	// orphans are removed files that the log keeps for the session although it has none of them open. It may still open
	// some until it has acknowledged sent.
	orphans []ids.Inode

	renewable bool // its client knows this term
	reported  bool // its leases of earlier terms are in the table
	away      bool // it has expired, and its requests are refused until it resumes
	contested bool // it is silent, and blocks another session
	mustEnd   bool // it is silent, and cannot be waited for
	ending    bool // its end is being proposed
	forfeited bool // it is silent, and nothing is reserved for it
	holdsUp   bool // its reservation has kept a request out since the last expireTick

	stuck stuckness

	client *clientSession // nil for a trusted node
}

// silent reports whether the session was not renewed in time. The caller holds tenure.mu.
func (ss *session) silent() bool { return clock.Awake().Sub(ss.renewed) > Term }

// losesInPart reports whether the session outlives the loss of single locks and leases. Those of servers do, because many
// jobs share them.
func (ss *session) losesInPart() bool { return ss.client == nil || ss.isVisitor() }

// isVisitor reports whether the session's client belongs to another site.
func (ss *session) isVisitor() bool {
	link, _ := ss.node.VisitingClient()
	return link != 0
}

func errAway(s ids.Session) error {
	return errs.E(errs.Busy, "serve", "", "session %d has to be renewed first", s)
}

// lockMode is the mode in which a lock request meets detached sessions. Like Read it ignores their read leases, and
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

// detachedSession is a session whose leases are not in the table, so that only its reach is known. Either the session
// is away, or it belongs to the former leader's node, whose report a new leader does not wait for. tenure.mu guards it.
type detachedSession struct {
	ss     *session
	reach  lease.Reach
	next   ids.Inode // no inode had this number yet, nor a greater one
	away   bool      // its read leases are void, and its write leases can be taken once they are not reserved
	losses losses
	kept   []ids.Inode // files that others have removed and that are kept for it
	open   []ids.Inode // files that it had open without a lease when it went away; sorted
	over   bool        // it has reported its leases, or has ended

	returning bool // it is reporting its leases, which may include those on inodes that were only seen

	change  chan struct{} // closed and replaced when away or over is set
	wakeup  chan struct{} // poked when its client is reachable, or the session must end
	logTurn chan struct{} // a semaphore of one, held to change what the log says of the session
}

// blocks reports whether the session may have a lease that conflicts with one of mode m on ino.
func (a *detachedSession) blocks(m Mode, ino ids.Inode) bool {
	if a.away {
		loss := a.losses[ino]
		return (loss < lossBy(m) || loss == meta.Seen && a.returning) && a.mayWrite(ino)
	}
	return ino < a.next && a.reach.Bars(ino, m)
}

func (a *detachedSession) mayWrite(ino ids.Inode) bool {
	return ino < a.next && a.reach.Covers(ino, Write)
}

// notify wakes the callers of sessionTable.awaitChange.
func (a *detachedSession) notify() {
	close(a.change)
	a.change = make(chan struct{})
}

// setAway records that the session is away, and what it has lost so far.
func (a *detachedSession) setAway(all losses) {
	a.away, a.losses, a.ss.away = true, all, true
	a.notify()
}

func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// sessionTable lists the open sessions, and says which of the detached ones block a request. It proposes nothing:
// sessionLifecycle and sessionExpiry commit the changes that it records. tenure.mu guards it.
type sessionTable struct {
	*tenure
	byID     map[ids.Session]*session
	detached []*detachedSession
}

// get returns an open session, or nil. The caller holds tenure.mu, as for the next six methods.
func (st *sessionTable) get(id ids.Session) *session { return st.byID[id] }

func (st *sessionTable) all() iter.Seq2[ids.Session, *session] { return maps.All(st.byID) }

func (st *sessionTable) allDetached() []*detachedSession { return st.detached }

func (st *sessionTable) size() int { return len(st.byID) }

func (st *sessionTable) add(ss *session) { st.byID[ss.id] = ss }

func (st *sessionTable) remove(id ids.Session) { delete(st.byID, id) }

// detach records that a session's leases are not in the table, and lie within reach.
func (st *sessionTable) detach(ss *session, reach lease.Reach, next ids.Inode) *detachedSession {
	a := &detachedSession{ss: ss, reach: reach, next: next,
		change: make(chan struct{}), wakeup: make(chan struct{}, 1), logTurn: make(chan struct{}, 1)}
	ss.renewable, ss.reported = false, false
	st.detached = append(st.detached, a)
	return a
}

// admit returns nil if a session belongs to the calling node and may make requests.
func (st *sessionTable) admit(ctx context.Context, from ids.Node, id ids.Session) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	// The client has just reported its leases, and they must be in the table before it uses them.
	for a := st.detachedOf(id); a != nil && !a.away; a = st.detachedOf(id) {
		if err := st.awaitChange(ctx, a); err != nil {
			return err
		}
	}
	ss := st.get(id)
	if ss == nil || ss.node != from || ss.ending {
		return errs.E(errs.Stale, "serve", "", "session %d of %v has ended", id, from)
	}
	if ss.away {
		return errAway(id)
	}
	return nil
}

// detachedOf returns the record of a detached session, or nil. The caller holds tenure.mu.
func (st *sessionTable) detachedOf(id ids.Session) *detachedSession {
	if i := slices.IndexFunc(st.detached, func(a *detachedSession) bool { return a.ss.id == id }); i >= 0 {
		return st.detached[i]
	}
	return nil
}

// reattach ends a session's detachment, if it is detached. The caller holds tenure.mu.
func (st *sessionTable) reattach(id ids.Session) {
	if a := st.detachedOf(id); a != nil {
		st.detached = slices.DeleteFunc(slices.Clone(st.detached), func(b *detachedSession) bool { return a == b })
		a.over = true
		a.notify()
	}
}

// blocker returns a detached session that may hold a lease which conflicts with mode m on any of inos, or nil. The
// caller holds tenure.mu.
func (st *sessionTable) blocker(m Mode, inos []ids.Inode) *detachedSession {
	for _, a := range st.detached {
		if slices.ContainsFunc(inos, func(ino ids.Inode) bool { return a.blocks(m, ino) }) {
			return a
		}
	}
	return nil
}

// keepForAway returns the sessions that are away and for which a removed inode is kept, because they may have it open.
// A session can be away for a long time and rarely has the file open, so at most meta.MaxTaken files are kept for each.
// The caller holds tenure.mu.
func (st *sessionTable) keepForAway(ino ids.Inode) (ss []ids.Session) {
	for _, a := range st.detached {
		if slices.Contains(a.kept, ino) { // another of its names, or another attempt
			ss = append(ss, a.ss.id)
		} else if a.away && ino < a.next && a.reach.Bars(ino, Write) && len(a.kept) < meta.MaxTaken {
			a.kept = append(a.kept, ino)
			ss = append(ss, a.ss.id)
		}
	}
	return ss
}

// awaitChange waits until the state of a detached session changes. The caller holds tenure.mu, which is released during
// the wait.
func (st *sessionTable) awaitChange(ctx context.Context, a *detachedSession) error {
	change := a.change
	st.mu.Unlock()
	defer st.mu.Lock()
	select {
	case <-change:
		return nil
	case <-ctx.Done():
		return errs.E(errs.Timeout, "wait for a lease", "", "the session of an unresponsive node has not ended yet")
	case <-st.ctx.Done():
		return context.Cause(st.ctx)
	}
}

// awaitFormerLeader delays a client node's changes while the former leader may still claim their inodes. Until then the
// client's leases may be false, and overrule can take back neither a pinned lease nor a change.
func (st *sessionTable) awaitFormerLeader(ctx context.Context, q *ApplyRequest) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	if ss := st.get(q.Session); ss == nil || ss.client == nil {
		return nil
	}
	rival := func(a *detachedSession) bool {
		contested := func(ino ids.Inode) bool { return ino != 0 && a.blocks(Write, ino) }
		return !a.away && slices.ContainsFunc(q.Ops, func(op meta.Op) bool {
			return slices.ContainsFunc(append(op.Dirs(), op.Ino, op.ToIno), contested)
		})
	}
	for i := slices.IndexFunc(st.detached, rival); i >= 0; i = slices.IndexFunc(st.detached, rival) {
		if err := st.awaitChange(ctx, st.detached[i]); err != nil {
			return err
		}
	}
	return nil
}

// errLeasesDropped returns the error for a request that was waiting when the leases of its session were dropped.
func (st *sessionTable) errLeasesDropped(s ids.Session) error {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.get(s) != nil {
		return errAway(s)
	}
	return errs.E(errs.Stale, "serve", "", "session %d has ended", s)
}

// endIfSilent reports whether a session that blocks another is unresponsive beyond its reservation, and then marks it to be
// ended. The session either ends or resumes without further delay. The caller holds tenure.mu.
func (st *sessionTable) endIfSilent(id ids.Session) bool {
	if id == 0 { // the lock belongs to a domain
		return false
	}
	ss, a := st.get(id), st.detachedOf(id)
	if ss != nil && a == nil && !ss.away && !ss.silent() {
		return false
	}
	if ss != nil && st.reservedFor(ss) > 0 {
		ss.contested, ss.holdsUp = true, true
		return false
	}
	if ss != nil {
		ss.mustEnd = true
	}
	if a != nil {
		poke(a.wakeup)
	}
	return true
}

// forceEnd is endIfSilent without regard for the reservation. The caller holds tenure.mu.
func (st *sessionTable) forceEnd(ss *session) bool {
	ss.forfeited = ss.away || ss.silent() || st.detachedOf(ss.id) != nil
	return st.endIfSilent(ss.id)
}

// contest reports whether a session that blocks another is unresponsive. The session will then soon be away, unless it
// resumes. The caller holds tenure.mu.
func (st *sessionTable) contest(id ids.Session) bool {
	ss := st.get(id)
	if ss == nil || !ss.losesInPart() { // a client node is not trusted to drop what its lock has protected
		return st.endIfSilent(id)
	}
	ss.contested = ss.away || ss.silent() || st.detachedOf(id) != nil
	return ss.contested
}

// requireSilent fails with class Busy if a node has a session for which silent returns false. It calls silent under
// tenure.mu.
func (st *sessionTable) requireSilent(n ids.Node, silent func(*session) bool) (err error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, ss := range st.all() {
		if ss.node == n && !silent(ss) {
			err = errs.E(errs.Busy, "fence", "", "%v is still responsive", n)
		}
	}
	return err
}

// endDeparted marks the sessions of nodes that will not come back to be ended.
func (st *sessionTable) endDeparted() {
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, a := range st.allDetached() {
		if ss := a.ss; ss.away && (st.cfg.Left != nil && st.cfg.Left(ss.node) || ss.isVisitor() && clock.Awake().Sub(ss.renewed) > visitorAway) {
			st.forceEnd(ss)
		}
	}
}
