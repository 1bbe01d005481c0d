package server

import (
	"context"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Locks are entries of the log. When a client with a file's write lease asks for a lock, the leader may delegate the
// file's locks: it lists them all, and the client then takes and releases locks in its cache (package client/locks). The
// client ships those changes before it releases the lease. Another session's lock request therefore recalls that lease.

const (
	// deadlockChecks is how often in a row a request must find a cycle of waiting owners before it fails.
	deadlockChecks = 5
	// deadlockPause is the pause before the second check. The later pauses grow by as much each.
	deadlockPause = 10 * time.Millisecond
)

func (s *Server) lock(ctx context.Context, from ids.Node, q *LockRequest) (LockReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err == nil {
		err = l.fences.honour(ctx)
	}
	if err != nil {
		return LockReply{}, err
	}
	return l.locks.serve(ctx, from, q)
}

// minLockedFiles is how many files lockManager remembers before it looks for delegations that have ended.
const minLockedFiles = 4096

// lockedFile is what the leader knows of one inode's locks beyond the log.
type lockedFile struct {
	asked    int         // requests that are being served
	delegate ids.Session // the client that knows all the locks, and may have changed them since; 0: none
}

// lockManager serves the requests for file locks. tenure.mu guards its state.
type lockManager struct {
	*tenure
	propose      proposeFunc
	sessions     *sessionTable
	leases       *leaseManager
	domains      *lockDomains
	takeFromAway takeFunc

	lockWaiters inodeWaiters              // shared with the parts whose work can release a lock, which only wake it
	waiting     map[locker][]locker       // which owner waits for whose locks
	askers      lease.Changes             // which sessions have asked for locks lately
	files       map[ids.Inode]*lockedFile // those whose locks are being asked for, or are delegated
	pruneAt     int                       // at this size, files drops those that are neither
}

func newLockManager(t *tenure, propose proposeFunc, sessions *sessionTable, leases *leaseManager, domains *lockDomains,
	waiters inodeWaiters, takeFromAway takeFunc) *lockManager {
	return &lockManager{tenure: t, propose: propose, sessions: sessions, leases: leases, domains: domains, takeFromAway: takeFromAway,
		lockWaiters: waiters, waiting: map[locker][]locker{}, askers: lease.Changes{Quiet: sharedFor}, files: map[ids.Inode]*lockedFile{}}
}

// serve takes, changes, releases or tests a lock.
func (lk *lockManager) serve(ctx context.Context, from ids.Node, q *LockRequest) (LockReply, error) {
	if q.Lock.Session = q.Session; q.Lock.Domain != 0 {
		q.Lock.Session = 0
		lk.domains.setServer(q.Lock.Domain, domainServer{q.Lock.Server, from})
	}
	op := meta.Op{Kind: meta.OpSetLock, Ino: q.Ino, Lock: &q.Lock}
	if q.Reclaim {
		op.Kind = meta.OpReclaim
	}
	defer lk.beginRequest(q)()
	if ctx.Err() != nil { // the client may have asked again, and been told the locks
		return LockReply{}, ctx.Err()
	}
	if len(q.Passes) > 0 {
		return lk.handOff(ctx, q)
	}
	if q.Test {
		lk.domains.breakConflicting(ctx, q.Ino, q.Lock)
		if !lk.writerMayBeAway(q.Ino) { // a mere test takes nothing from a silent session
			claim, err := lk.undelegate(ctx, q.Session, q.Ino)
			if err != nil {
				return LockReply{}, err
			}
			defer lk.leases.unclaim(claim)
		}
		if err := lk.confirm(ctx); err != nil { // no lease keeps locks as they are
			return LockReply{}, err
		}
		return lk.test(ctx, q)
	}
	for cycles := 0; ; {
		lk.mu.Lock()
		changed := lk.lockWaiters.waitOn(q.Ino)
		lk.mu.Unlock()
		claim, err := lk.undelegate(ctx, q.Session, q.Ino)
		if err != nil {
			return LockReply{}, err
		}
		conflict, err := lk.commit(q.Session, op)
		if err == nil || !undecided(err) { // else the next leader may commit it
			lk.leases.unclaim(claim)
		}
		if err == nil && conflict == nil {
			return lk.delegate(q)
		}
		if err != nil {
			return LockReply{}, err
		}
		if again, err := lk.breakLocks(ctx, conflict, q.Ino, false); err != nil {
			return LockReply{}, err
		} else if again || lk.domains.breakLock(ctx, q.Ino, conflict) {
			continue
		}
		lk.mu.Lock()
		dead := lk.sessions.contest(conflict.Session) && !lk.isReserved(ctx, conflict)
		lk.mu.Unlock()
		if q.Lock.Kind == meta.LockFlock {
			// As on Linux, the owner's old lock is released before the request waits. Otherwise two owners that
			// both convert a shared lock to an exclusive one would wait for each other.
			old, err := lk.cfg.State.owns(q.Ino, q.Lock)
			if err == nil && old {
				free := q.Lock
				free.Type = syscall.F_UNLCK
				if _, err = lk.commit(q.Session, meta.Op{Kind: meta.OpSetLock, Ino: q.Ino, Lock: &free}); err == nil {
					continue
				}
			}
			if err != nil {
				return LockReply{}, err
			}
		}
		if !q.Wait && !dead {
			return LockReply{Conflict: conflict}, nil
		}
		met, ok := lk.beginWait(&q.Lock, conflict)
		if !ok {
			// An owner in the cycle may just have got or released its lock. Only a real deadlock survives the next checks.
			if cycles++; cycles < deadlockChecks {
				if !clock.Sleep(ctx, time.Duration(cycles)*deadlockPause) { // the caller asks again, or has given up
					return LockReply{Conflict: conflict}, nil
				}
				continue
			}
			return LockReply{}, errs.E(errs.Deadlock, "lock", "", "the lock's holder is waiting for a lock that the caller holds")
		}
		cycles = 0
		err = lk.awaitChange(ctx, changed, q.Ino, conflict)
		met()
		if ctx.Err() != nil || err != nil {
			return LockReply{Conflict: conflict}, err
		}
	}
}

// test returns the lock that conflicts with the one in q, if there is any.
func (lk *lockManager) test(ctx context.Context, q *LockRequest) (LockReply, error) {
	for {
		c, err := lk.cfg.State.getLock(q.Ino, q.Lock)
		if err != nil || c.Type == syscall.F_UNLCK {
			return LockReply{}, err
		}
		if again, err := lk.breakLocks(ctx, &c, q.Ino, true); err != nil {
			return LockReply{}, err
		} else if again {
			continue
		}
		// A fenced holder's session may have ended or resumed meanwhile, which releases the lock.
		if now, err := lk.cfg.State.getLock(q.Ino, q.Lock); err != nil || now == c {
			return LockReply{Conflict: &c}, err
		}
	}
}

// awaitChange waits until the locks of an inode have changed, or ctx ends. The session that has the conflicting lock is
// contested if it falls silent meanwhile, and the wait ends once that session is away.
func (lk *lockManager) awaitChange(ctx context.Context, changed <-chan struct{}, ino ids.Inode, held *meta.Lock) error {
	look := time.NewTicker(RenewEvery)
	defer look.Stop()
	for {
		select {
		case <-changed:
			return nil
		case <-ctx.Done():
			return nil
		case <-lk.ctx.Done():
			return context.Cause(lk.ctx)
		case <-look.C:
			lk.mu.Lock()
			a := lk.sessions.detachedOf(held.Session)
			away := lk.sessions.contest(held.Session) && a != nil && a.away
			var why error
			if away && lk.isReserved(ctx, held) { // the client tells its user, and asks again
				why = lk.sessions.awaitReservation(ctx, a)
			}
			lk.mu.Unlock()
			if away {
				return why
			}
			lk.domains.breakLock(ctx, ino, held)
		}
	}
}

// writerMayBeAway reports whether a session that is away, or is about to be, may have the write lease on an inode.
func (lk *lockManager) writerMayBeAway(ino ids.Inode) bool {
	lk.mu.Lock()
	defer lk.mu.Unlock()
	if ss := lk.sessions.get(lk.file(ino).delegate); ss != nil && ss.silent() { // it is about to be
		return true
	} else if ss != nil && lk.leases.holdsWrite(ss.id, ino) { // the table knows the writer, whereas a reach is only an estimate
		return false
	}
	a := lk.sessions.blocker(lockMode, []ids.Inode{ino})
	return a != nil && a.away
}

// file returns the record of an inode, which it creates if necessary. The caller holds tenure.mu.
func (lk *lockManager) file(ino ids.Inode) *lockedFile {
	k := lk.files[ino]
	if k == nil {
		if len(lk.files) >= lk.pruneAt {
			maps.DeleteFunc(lk.files, func(ino ids.Inode, k *lockedFile) bool { return k.asked == 0 && !lk.leases.holdsWrite(k.delegate, ino) })
			lk.pruneAt = max(minLockedFiles, 2*len(lk.files))
		}
		k = &lockedFile{}
		lk.files[ino] = k
	}
	return k
}

// beginRequest counts a request until served is called.
func (lk *lockManager) beginRequest(q *LockRequest) (served func()) {
	lk.mu.Lock()
	defer lk.mu.Unlock()
	k := lk.file(q.Ino)
	k.asked++
	if !q.Test {
		lk.askers.Note(clock.Now(), q.Session, q.Ino)
	}
	return func() {
		lk.mu.Lock()
		defer lk.mu.Unlock()
		if k.asked--; k.asked == 0 && k.delegate == 0 {
			delete(lk.files, q.Ino)
		}
	}
}

// delegate returns the reply to a request that has succeeded. If the session has the file's write lease and is alone in
// locking the file, the reply lists all its locks, and the client manages them from then on.
func (lk *lockManager) delegate(q *LockRequest) (r LockReply, err error) {
	lk.mu.Lock()
	h, held := lk.leases.Find(q.Session, q.Ino)
	k := lk.files[q.Ino]
	if held && q.Lock.Domain == 0 && h.Mode == Write && !h.Recalled && k.asked == 1 && !lk.askers.Shared(clock.Now(), q.Session, q.Ino) {
		k.delegate, r.Known = q.Session, true
	}
	lk.mu.Unlock()
	if r.Known {
		r.Locks, err = lk.cfg.State.locks(q.Ino)
	}
	if lk.breakable(r.Locks) { // only the leader can break them
		return LockReply{}, err
	}
	return r, err
}

// undelegate ends the delegation of an inode's locks. If the delegate may still use them, undelegate recalls its lease,
// which brings its changes into the log, and returns a claim that the caller must end.
func (lk *lockManager) undelegate(ctx context.Context, s ids.Session, ino ids.Inode) (claim uint64, err error) {
	inos := []ids.Inode{ino}
	lk.mu.Lock()
	k := lk.files[ino]
	if k.delegate == s {
		k.delegate = 0 // a delegate that asks has forgotten the locks
	}
	if lk.sessions.blocker(lockMode, inos) == nil && !lk.leases.holdsWrite(k.delegate, ino) {
		k.delegate = 0
		lk.mu.Unlock()
		return 0, nil
	}
	lk.mu.Unlock()
	if claim, err = lk.leases.claim(ctx, s, lockMode, inos, nil); err != nil {
		return 0, err
	}
	lk.mu.Lock()
	k.delegate = 0
	lk.mu.Unlock()
	return claim, nil
}

// commit commits an operation on locks, and returns the lock that has prevented it.
func (lk *lockManager) commit(s ids.Session, op meta.Op) (conflict *meta.Lock, err error) {
	op.Time = time.Now().UnixNano()
	// The log does not remember the result (sequence number 0), because the same owner may ask twice. The proposal
	// outlives the caller's context, because the next delegate must learn of this lock.
	res, err := lk.propose(lk.ctx, &meta.Command{Session: s, Ops: []meta.Op{op}})
	if err != nil {
		return nil, err
	}
	if len(res.Ops) != 1 {
		return nil, errs.E(errs.Unknown, "lock", "", "no result")
	}
	switch r := &res.Ops[0]; errs.Class(r.Err) {
	case 0:
		lk.mu.Lock()
		lk.lockWaiters.wake(op.Ino) // the operation may have released a lock
		lk.mu.Unlock()
		return nil, nil
	case errs.LockHeld:
		return r.Lock, nil
	default:
		return nil, errs.E(errs.Class(r.Err), "lock", "", "%s", r.Why)
	}
}

// breakLocks releases the locks that held's session has on a file, if it is away and they are not reserved, and reports
// whether the caller should look again. A mere test does so only if the holder may be a fenced job, whose successor must find it dead.
func (lk *lockManager) breakLocks(ctx context.Context, held *meta.Lock, ino ids.Inode, test bool) (bool, error) {
	lk.mu.Lock()
	ss, a := lk.sessions.get(held.Session), lk.sessions.detachedOf(held.Session)
	away, expiring := ss != nil && ss.away && ss.losesInPart(), a == nil || !a.away
	away = away && !lk.isReserved(ctx, held)
	lk.mu.Unlock()
	if !away || expiring && !test { // a request for the lock waits for the expiry
		return false, nil
	}
	if test {
		if f, err := lk.cfg.State.fences(ss.node); err != nil || !f.MayHold(held) {
			return false, err
		}
	}
	if expiring { // a fence can commit before sessionExpiry.expire has finished
		return false, errs.E(errs.Busy, "test a lock", "", "the session of its holder is expiring")
	}
	return true, lk.takeFromAway(ctx, a, []ids.Inode{ino}, meta.Unlocked)
}

// isReserved reports whether ctx's request must leave a silent session's lock alone. The caller holds tenure.mu, which may be
// released meanwhile.
func (lk *lockManager) isReserved(ctx context.Context, held *meta.Lock) bool {
	ss := lk.sessions.get(held.Session)
	return ss != nil && lk.sessions.reservesLock(ctx, ss, held)
}

// breakable reports whether a session that is detached or expiring holds one of the locks.
func (lk *lockManager) breakable(locks []meta.Lock) bool {
	lk.mu.Lock()
	defer lk.mu.Unlock()
	return slices.ContainsFunc(locks, func(k meta.Lock) bool {
		ss := lk.sessions.get(k.Session)
		return ss != nil && ss.away || lk.sessions.detachedOf(k.Session) != nil
	})
}

// restoreDelegate records a session's report that it manages an inode's locks. The caller holds tenure.mu.
func (lk *lockManager) restoreDelegate(ino ids.Inode, s ids.Session) { lk.file(ino).delegate = s }
