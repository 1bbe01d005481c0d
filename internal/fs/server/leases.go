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

// leaseRecords are the methods of lease.Table that cause neither an answer nor a recall. Other parts call them on the
// leaseManager, under tenure.mu.
type leaseRecords interface {
	Find(ids.Session, ids.Inode) (lease.Holder, bool)
	Holders(ids.Inode) []lease.Holder
	Changing(ids.Inode) bool
	Reach(ids.Session) lease.Reach
	WriteChanges() uint64
	Size(ids.Session) int
	Counts() lease.Counts
	Outstanding(ids.Session) []lease.Effect
	Overdue(now clock.Instant, limit time.Duration) []ids.Session

	Openers(ids.Inode) []ids.Session
	OpenedBy(ids.Session) []ids.Inode
	NoteOpen(ids.Session, ids.Inode)
	HadOpen(ids.Session, ids.Inode, clock.Instant)
	Closed(ids.Session, ids.Inode, clock.Instant)
}

// takeFunc is sessionExpiry.takeFromAway.
type takeFunc func(context.Context, *detachedSession, []ids.Inode, meta.Loss) error

// leaseManager owns the lease table and carries out the table's effects: it hands answers to the waiting requests, and
// sends recalls. tenure.mu guards its state.
type leaseManager struct {
	*tenure
	leaseRecords // of table
	sessions     *sessionTable
	holds        *holdQueue
	takeFromAway takeFunc

	table       *lease.Table
	lastTicket  uint64
	answers     map[uint64]chan lease.Effect // of the waiting requests, by ticket
	freed       inodeWaiters                 // woken when a lease on the inode ends
	writtenDirs map[ids.Inode]bool           // directories that have had a write lease, whose holder changes names in its cache
}

func newLeaseManager(t *tenure, sessions *sessionTable, holds *holdQueue, takeFromAway takeFunc) *leaseManager {
	table := lease.New()
	return &leaseManager{tenure: t, leaseRecords: table, sessions: sessions, holds: holds, takeFromAway: takeFromAway,
		table: table, answers: map[uint64]chan lease.Effect{}, freed: inodeWaiters{}, writtenDirs: map[ids.Inode]bool{}}
}

// acquire asks for a lease and returns the table's answer. contested are the inodes that must first be cleared of the
// leases of detached sessions.
func (lm *leaseManager) acquire(ctx context.Context, s ids.Session, ino ids.Inode, m Mode, contested []ids.Inode) (lease.Effect, error) {
	return lm.submit(ctx, s, m, contested, func(now clock.Instant, ticket uint64) []lease.Effect {
		return lm.table.Acquire(now, s, ino, m, ticket)
	})
}

// claim recalls the leases on inos, and keeps new ones from being granted until unclaim is called with the ticket. by
// is the session that makes the change, or 0, and held are the leases that it gives up for that. m is the mode in which
// the claim meets detached sessions.
func (lm *leaseManager) claim(ctx context.Context, by ids.Session, m Mode, inos []ids.Inode, held []lease.Held) (ticket uint64, _ error) {
	e, err := lm.submit(ctx, by, m, inos, func(now clock.Instant, issued uint64) []lease.Effect {
		ticket = issued
		return lm.table.Claim(now, ticket, inos, by, held)
	})
	if err == nil && e.Kind == lease.Gone {
		err = lm.sessions.errLeasesDropped(by)
	}
	return ticket, err
}

// recallAll recalls the leases that the table has on inos. It ignores detached sessions, and keeps no claim.
func (lm *leaseManager) recallAll(ctx context.Context, inos []ids.Inode) error {
	e, err := lm.submit(ctx, 0, Write, nil, func(now clock.Instant, ticket uint64) []lease.Effect {
		return lm.table.Claim(now, ticket, inos, 0, nil)
	})
	lm.unclaim(e.Ticket)
	return err
}

// submit passes a request of session s to the table, and waits for the answer. Before that, it clears inos of the
// leases of detached sessions that conflict with mode m. If the caller gives up, the request is cancelled, unless its
// answer has arrived at the last moment.
func (lm *leaseManager) submit(ctx context.Context, s ids.Session, m Mode, inos []ids.Inode, request func(now clock.Instant, ticket uint64) []lease.Effect) (lease.Effect, error) {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	for {
		e, err := lm.submitOnce(ctx, s, m, inos, request)
		if e.Kind == lease.Deferred {
			if err := lm.sendAway(ctx, e.Ino); err != nil {
				return lease.Effect{}, err
			}
		} else if err != nil || e.Kind != lease.Dismissed {
			return e, err
		}
	}
}

func (lm *leaseManager) submitOnce(ctx context.Context, s ids.Session, m Mode, inos []ids.Inode, request func(now clock.Instant, ticket uint64) []lease.Effect) (lease.Effect, error) {
	ch := make(chan lease.Effect, 1)
	lm.mu.Lock()
	if err := lm.clearDetached(ctx, s, m, inos); err != nil {
		lm.mu.Unlock()
		return lease.Effect{}, err
	}
	lm.lastTicket++
	ticket := lm.lastTicket
	lm.answers[ticket] = ch
	lm.dispatch(request(clock.Now(), ticket))
	lm.mu.Unlock()
	select {
	case e := <-ch:
		return e, nil
	case <-ctx.Done():
	case <-lm.ctx.Done():
		return lease.Effect{}, context.Cause(lm.ctx)
	}
	lm.mu.Lock()
	defer lm.mu.Unlock()
	select {
	case e := <-ch:
		return e, nil
	default:
	}
	delete(lm.answers, ticket)
	lm.dispatch(lm.table.Cancel(clock.Now(), ticket))
	return lease.Effect{}, errs.E(errs.Timeout, "wait for a lease", "", "another node did not release it in time")
}

// clearDetached returns when no detached session can hold a lease that conflicts with mode m on any of inos. It waits
// for a session that has yet to report its leases, and takes the leases of one that is away unless they are reserved. It
// fails if session s is itself away. The caller holds tenure.mu, which is released meanwhile.
func (lm *leaseManager) clearDetached(ctx context.Context, s ids.Session, m Mode, inos []ids.Inode) error {
	for {
		if ss := lm.sessions.get(s); ss != nil && ss.away {
			return errAway(s)
		}
		a := lm.sessions.blocker(m, inos)
		if a == nil {
			return nil
		}
		if !a.away {
			if err := lm.sessions.awaitChange(ctx, a); err != nil {
				return err
			}
			continue
		}
		if lm.sessions.reserves(ctx, a.ss) {
			if err := lm.sessions.awaitReservation(ctx, a); err != nil {
				return err
			}
			continue
		}
		lm.mu.Unlock()
		err := lm.takeFromAway(ctx, a, inos, lossBy(m))
		lm.mu.Lock()
		if err != nil {
			return err
		}
	}
}

// clearForReading is clearDetached for a reader that gets no lease.
func (lm *leaseManager) clearForReading(ctx context.Context, s ids.Session, inos []ids.Inode) error {
	lm.mu.Lock()
	defer lm.mu.Unlock()
	if lm.sessions.blocker(Read, inos) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	return lm.clearDetached(ctx, s, Read, inos)
}

// dismissWaiters makes the requests that wait for a session's write leases start again. The caller holds tenure.mu.
func (lm *leaseManager) dismissWaiters(id ids.Session) {
	lm.dispatch(lm.table.Dismiss(clock.Now(), id))
}

// dispatch hands the table's answers to the waiting requests, and starts its recalls. The caller holds tenure.mu.
func (lm *leaseManager) dispatch(effs []lease.Effect) {
	for _, e := range effs {
		if e.Kind == lease.Recall {
			lm.spawn(func() { lm.recall(e) })
			continue
		}
		if ch := lm.answers[e.Ticket]; ch != nil {
			delete(lm.answers, e.Ticket)
			ch <- e
		}
	}
}

// dispatchBatched is dispatch with one call to each session for all its recalls. The caller holds tenure.mu.
func (lm *leaseManager) dispatchBatched(effs []lease.Effect) {
	recalls := map[ids.Session][]lease.Effect{}
	effs = slices.DeleteFunc(effs, func(e lease.Effect) bool {
		if e.Kind == lease.Recall {
			recalls[e.Session] = append(recalls[e.Session], e)
		}
		return e.Kind == lease.Recall
	})
	lm.dispatch(effs)
	for _, es := range recalls {
		for page := range slices.Chunk(es, MaxAttrs) {
			lm.spawn(func() { lm.recallMany(page) })
		}
	}
}

// acquireMany acquires leases on inos, and returns those that are granted within attrsWait. It leaves out the inodes
// that a detached session blocks, and those for which skip, which is called under tenure.mu, returns true.
func (lm *leaseManager) acquireMany(ctx context.Context, s ids.Session, inos []ids.Inode, m Mode, skip func(clock.Instant, ids.Inode) bool) (grants []Grant) {
	answers := make(chan lease.Effect, len(inos))
	tickets := map[uint64]bool{}
	var effs []lease.Effect
	lm.mu.Lock()
	ss, now := lm.sessions.get(s), clock.Now()
	for _, ino := range inos {
		if ss == nil || ss.away || skip(now, ino) || lm.sessions.blocker(m, []ids.Inode{ino}) != nil {
			continue
		}
		lm.lastTicket++
		tickets[lm.lastTicket] = true
		lm.answers[lm.lastTicket] = answers
		effs = append(effs, lm.table.Acquire(now, s, ino, m, lm.lastTicket)...)
	}
	lm.dispatchBatched(effs)
	lm.mu.Unlock()
	collect := func(e lease.Effect) {
		if delete(tickets, e.Ticket); e.Kind == lease.Granted {
			grants = append(grants, Grant{Ino: e.Ino, Mode: e.Mode, Seq: e.Seq})
		}
	}
	late := time.NewTimer(attrsWait)
	defer late.Stop()
	for waits := true; waits && len(tickets) > 0; {
		select {
		case e := <-answers:
			collect(e)
		case <-late.C:
			waits = false
		case <-ctx.Done():
			waits = false
		case <-lm.ctx.Done():
			waits = false
		}
	}
	lm.mu.Lock()
	defer lm.mu.Unlock()
	for ticket := range tickets {
		if lm.answers[ticket] != nil {
			delete(lm.answers, ticket)
			lm.dispatch(lm.table.Cancel(clock.Now(), ticket))
		}
	}
	for len(answers) > 0 {
		collect(<-answers)
	}
	return grants
}

// grantIfFree grants a lease if that needs neither a recall nor a wait. The caller holds tenure.mu.
func (lm *leaseManager) grantIfFree(s ids.Session, ino ids.Inode, m Mode) Grant {
	for _, h := range lm.table.Holders(ino) {
		if h.Session != s && (m == Write || h.Mode == Write) || h.Recalled {
			return Grant{Ino: ino}
		}
	}
	lm.lastTicket++
	ticket := lm.lastTicket
	for _, e := range lm.table.Acquire(clock.Now(), s, ino, m, ticket) {
		if e.Kind == lease.Granted && e.Ticket == ticket {
			return Grant{Ino: ino, Mode: e.Mode, Seq: e.Seq}
		}
	}
	lm.table.Cancel(clock.Now(), ticket)
	return Grant{Ino: ino}
}

// release removes a lease that its holder has given up. The caller holds tenure.mu.
func (lm *leaseManager) release(s ids.Session, ino ids.Inode, seq uint64) {
	lm.dispatch(lm.table.Released(clock.Now(), s, ino, seq))
	lm.freed.wake(ino)
}

// giveBack ends a grant that its session will not receive. A grant that has replaced an earlier lease stays, because
// the session uses the earlier one.
func (lm *leaseManager) giveBack(s ids.Session, g Grant) {
	lm.mu.Lock()
	defer lm.mu.Unlock()
	if h, held := lm.table.Find(s, g.Ino); held && h.Since == g.Seq {
		lm.release(s, g.Ino, g.Seq)
	}
}

// awaitRecalledWriter waits until the session whose write lease on ino is being recalled has released it, because only
// then does the applied state have that session's changes. It serves readers to which the table has answered NotNow. A
// later holder makes its changes after the reader has asked and is not waited for: writers that take turns would block
// the reader forever.
func (lm *leaseManager) awaitRecalledWriter(ctx context.Context, by ids.Session, ino ids.Inode) error {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	var holder lease.Holder
	lm.mu.Lock()
	for _, h := range lm.table.Holders(ino) {
		if h.Mode == Write && h.Session != by && h.Recalled { // else it is a later one
			holder = h
		}
	}
	for {
		if h, held := lm.table.Find(holder.Session, ino); !held || h.Since != holder.Since || h.Mode != Write {
			lm.mu.Unlock()
			return nil
		}
		freed := lm.freed.waitOn(ino)
		lm.mu.Unlock()
		select {
		case <-freed:
		case <-ctx.Done():
			return errs.E(errs.Timeout, "wait for a lease", "", "another node did not release it in time")
		case <-lm.ctx.Done():
			return context.Cause(lm.ctx)
		}
		lm.mu.Lock()
	}
}

// tryClaim claims inodes on which no other session has a lease, and returns the ticket. Otherwise it returns 0, and the
// leases are being recalled.
func (lm *leaseManager) tryClaim(inos []ids.Inode, by ids.Session, held []lease.Held) uint64 {
	lm.mu.Lock()
	defer lm.mu.Unlock()
	if lm.sessions.blocker(Write, inos) != nil || lm.holds.covers(inos...) {
		return 0
	}
	lm.lastTicket++
	ticket, now := lm.lastTicket, clock.Now()
	effs := lm.table.Claim(now, ticket, inos, by, held)
	if !slices.ContainsFunc(effs, func(e lease.Effect) bool { return e.Kind == lease.Claimed && e.Ticket == ticket }) {
		effs = append(effs, lm.table.Cancel(now, ticket)...)
		ticket = 0
	}
	lm.dispatch(effs)
	return ticket
}

// claimMany claims any number of inodes and returns the ticket. It first recalls their leases one page at a
// time: a holder that got all recalls at once could miss recallPatience and lose its session. It keeps
// no page while it waits for the next, which could deadlock.
func (lm *leaseManager) claimMany(ctx context.Context, by ids.Session, inos []ids.Inode) (uint64, error) {
	if len(inos) > MaxAttrs {
		for page := range slices.Chunk(inos, MaxAttrs) {
			claim, err := lm.claimMany(ctx, by, page)
			if err != nil {
				return 0, err
			}
			lm.unclaim(claim)
		}
	}
	e, err := lm.submit(ctx, by, Write, inos, func(now clock.Instant, ticket uint64) []lease.Effect {
		lm.dispatchBatched(lm.table.Claim(now, ticket, inos, by, nil))
		return nil
	})
	if err == nil && e.Kind == lease.Gone {
		return 0, lm.sessions.errLeasesDropped(by)
	}
	return e.Ticket, err
}

// unclaim ends a claim. Ticket 0 stands for none.
func (lm *leaseManager) unclaim(ticket uint64) {
	if ticket == 0 {
		return
	}
	lm.mu.Lock()
	lm.unclaimLocked(ticket)
	lm.mu.Unlock()
}

// holdsWrite reports whether a session has the write lease on an inode. The caller holds tenure.mu.
func (lm *leaseManager) holdsWrite(s ids.Session, ino ids.Inode) bool {
	h, held := lm.table.Find(s, ino)
	return held && h.Mode == Write
}

// pinWriteLease reports whether a request's session has the write lease on an inode. A client node cannot release it
// before unpin, or another node could cache the state without the request's changes. The caller holds tenure.mu.
func (lm *leaseManager) pinWriteLease(q *ApplyRequest, ino ids.Inode) bool {
	if !lm.holdsWrite(q.Session, ino) {
		return false
	}
	if ss := lm.sessions.get(q.Session); ss != nil && ss.client != nil && q.pins[ino] == nil {
		if q.pins == nil {
			q.pins = map[ids.Inode]func(clock.Instant) []lease.Effect{}
		}
		q.pins[ino] = lm.table.Pin(q.Session, ino)
	}
	return true
}

// unpin ends the pins that pinWriteLease has set for a request.
func (lm *leaseManager) unpin(q *ApplyRequest) {
	if q.pins == nil {
		return
	}
	lm.mu.Lock()
	defer lm.mu.Unlock()
	for ino, unpin := range q.pins {
		lm.dispatch(unpin(clock.Now()))
		lm.freed.wake(ino)
	}
	q.pins = nil
}

// othersChangeNames reports whether a session other than s changes a directory's names in its cache. The caller holds
// tenure.mu.
func (lm *leaseManager) othersChangeNames(s ids.Session, ino ids.Inode) bool {
	return lm.isWrittenDir(ino) && slices.ContainsFunc(lm.table.Holders(ino), func(h lease.Holder) bool { return h.Mode == Write && h.Session != s })
}

// reachOf returns the narrowest reach that covers all leases of a session. It is not bounded. The caller holds tenure.mu.
func (lm *leaseManager) reachOf(s ids.Session) meta.Reach {
	return meta.Reach{Session: s, Leases: lm.table.Reach(s).WithDirs(lm.writableDirs(s)...)}
}

// writableDirs returns the directories in which a session may change names, sorted. It also forgets the written
// directories that have no lease any more. The caller holds tenure.mu.
func (lm *leaseManager) writableDirs(s ids.Session) (dirs []ids.Inode) {
	for ino := range lm.writtenDirs {
		if h, held := lm.table.Find(s, ino); held && h.Mode == Write {
			dirs = append(dirs, ino)
		} else if len(lm.table.Holders(ino)) == 0 {
			delete(lm.writtenDirs, ino)
		}
	}
	slices.Sort(dirs)
	return dirs
}

// unclaimLocked is unclaim for a caller that holds tenure.mu.
func (lm *leaseManager) unclaimLocked(ticket uint64) {
	lm.dispatch(lm.table.Unclaim(clock.Now(), ticket))
}

// downgrade turns a write lease into a read lease. Its session has asked for that, or has not received it yet.
func (lm *leaseManager) downgrade(s ids.Session, ino ids.Inode, seq uint64) {
	lm.mu.Lock()
	defer lm.mu.Unlock()
	lm.dispatch(lm.table.Downgrade(clock.Now(), s, ino, seq))
	lm.freed.wake(ino)
}

// dropSession removes a session's leases, open files and waiting requests from the table. The caller holds tenure.mu.
func (lm *leaseManager) dropSession(id ids.Session) {
	lm.dispatch(lm.table.SessionEnded(clock.Now(), id))
}

// wakeWaiters makes the callers of awaitRecalledWriter check an inode again. The caller holds tenure.mu.
func (lm *leaseManager) wakeWaiters(ino ids.Inode) { lm.freed.wake(ino) }

// wakeAllWaiters is wakeWaiters for all inodes.
func (lm *leaseManager) wakeAllWaiters() { lm.freed.wakeAll() }

// markWrittenDir records that a write lease is on a directory. The caller holds tenure.mu, as for the next two methods.
func (lm *leaseManager) markWrittenDir(ino ids.Inode) { lm.writtenDirs[ino] = true }

func (lm *leaseManager) isWrittenDir(ino ids.Inode) bool { return lm.writtenDirs[ino] }

func (lm *leaseManager) allWrittenDirs() iter.Seq[ids.Inode] { return maps.Keys(lm.writtenDirs) }
