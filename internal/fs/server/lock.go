package server

import (
	"context"
	"maps"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Locks are entries of the log. A client that has a file's lease for writing is told all locks of the
// file when it has asked for one, and then takes and releases locks there by itself (package client,
// lock.go), as it changes names: they are shipped before it gives the lease up. So when
// somebody else asks for a lock there, that lease is recalled first.

const (
	// circleLooks is how often in a row owners are found to wait for each other until one is told.
	circleLooks = 5
	// circlePause is for how long it is waited before the second look; longer before each later one.
	circlePause = 10 * time.Millisecond
)

// locking is what is known of the locks of one inode, besides the log.
type locking struct {
	asked int         // requests that are being served
	told  ids.Session // the client that knows them all, and may have changed them since; 0: none
}

// lockState is what the leader knows of file locks beyond the log. leadership.mu guards it.
type lockState struct {
	changed map[ids.Inode]chan struct{} // closed when a lock of the inode changes
	waiting map[locker][]locker         // who waits for whose locks
	askers  lease.Changes               // which sessions have asked for locks lately
	files   map[ids.Inode]*locking      // whose locks are asked for, or that a client locks by itself
	many    int                         // at this size, files drops those whose locks no client knows
}

func newLockState() lockState {
	return lockState{changed: map[ids.Inode]chan struct{}{}, waiting: map[locker][]locker{}, askers: lease.Changes{Quiet: sharedFor},
		files: map[ids.Inode]*locking{}}
}

// lock takes, changes, releases or tests a lock.
func (s *Server) lock(ctx context.Context, from ids.Node, q *LockRequest) (LockReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err == nil {
		err = l.honourFences(ctx)
	}
	if err != nil {
		return LockReply{}, err
	}
	if q.Lock.Session = q.Session; q.Lock.Domain != 0 {
		q.Lock.Session = 0
		l.domains.note(q.Lock.Domain, domainServer{q.Lock.Server, from})
	}
	op := meta.Op{Kind: meta.OpSetLock, Ino: q.Ino, Lock: &q.Lock}
	if q.Reclaim {
		op.Kind = meta.OpReclaim
	}
	defer l.lockAsked(q)()
	if ctx.Err() != nil { // the client may have asked again, and been told the locks
		return LockReply{}, ctx.Err()
	}
	if len(q.Passes) > 0 {
		return l.pass(ctx, q)
	}
	if q.Test {
		l.breakDomainLocks(ctx, q.Ino, q.Lock)
		if !l.awayWith(q.Ino) { // who only looks takes nothing from a silent session
			claim, err := l.untellLocks(ctx, q.Session, q.Ino)
			if err != nil {
				return LockReply{}, err
			}
			defer l.unclaim(claim)
		}
		if err := l.confirm(ctx); err != nil { // no lease keeps locks as they are
			return LockReply{}, err
		}
		return l.testLock(ctx, q)
	}
	for circles := 0; ; {
		l.mu.Lock()
		changed := waitOn(l.locks.changed, q.Ino)
		l.mu.Unlock()
		claim, err := l.untellLocks(ctx, q.Session, q.Ino)
		if err != nil {
			return LockReply{}, err
		}
		conflict, err := l.changeLocks(q.Session, op)
		if err == nil || !undecided(err) { // else the next leader may commit it
			l.unclaim(claim)
		}
		if err == nil && conflict == nil {
			return l.tellLocks(q)
		}
		if err != nil {
			return LockReply{}, err
		}
		if again, err := l.breakLocks(ctx, conflict, q.Ino, false); err != nil {
			return LockReply{}, err
		} else if again || l.breakDomainLock(ctx, q.Ino, conflict) {
			continue
		}
		l.mu.Lock()
		dead := l.contest(conflict.Session)
		l.mu.Unlock()
		if q.Lock.Kind == meta.LockFlock {
			// As on Linux, what the owner has is given up before there is another: two that
			// share a lock and both want it alone would wait for each other.
			old, err := s.cfg.State.owns(q.Ino, q.Lock)
			if err == nil && old {
				free := q.Lock
				free.Type = syscall.F_UNLCK
				if _, err = l.changeLocks(q.Session, meta.Op{Kind: meta.OpSetLock, Ino: q.Ino, Lock: &free}); err == nil {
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
		met, ok := l.meet(&q.Lock, conflict)
		if !ok {
			// One of them may just have got, or given back, what was waited for. What is no circle
			// is none when it is looked at again.
			if circles++; circles < circleLooks {
				if !clock.Sleep(ctx, time.Duration(circles)*circlePause) { // the caller asks again, or has given up
					return LockReply{Conflict: conflict}, nil
				}
				continue
			}
			return LockReply{}, errs.E(errs.Deadlock, "lock", "", "the lock's holder is waiting for a lock that the caller holds")
		}
		circles = 0
		err = l.lockChanged(ctx, changed, q.Ino, conflict)
		met()
		if ctx.Err() != nil || err != nil {
			return LockReply{Conflict: conflict}, err
		}
	}
}

// testLock answers which lock is in the way.
func (l *leadership) testLock(ctx context.Context, q *LockRequest) (LockReply, error) {
	for {
		c, err := l.s.cfg.State.getLock(q.Ino, q.Lock)
		if err != nil || c.Type == syscall.F_UNLCK {
			return LockReply{}, err
		}
		if again, err := l.breakLocks(ctx, &c, q.Ino, true); err != nil {
			return LockReply{}, err
		} else if again {
			continue
		}
		// A fenced holder's session may have ended or resumed meanwhile, which releases the lock.
		if now, err := l.s.cfg.State.getLock(q.Ino, q.Lock); err != nil || now == c {
			return LockReply{Conflict: &c}, err
		}
	}
}

// lockChanged waits until the locks of an inode have changed, or ctx ends. The session that has one in the way
// is contested if it falls silent meanwhile.
func (l *leadership) lockChanged(ctx context.Context, changed <-chan struct{}, ino ids.Inode, held *meta.Lock) error {
	look := time.NewTicker(RenewEvery)
	defer look.Stop()
	for {
		select {
		case <-changed:
			return nil
		case <-ctx.Done():
			return nil
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		case <-look.C:
			l.mu.Lock()
			l.contest(held.Session)
			l.mu.Unlock()
			l.breakDomainLock(ctx, ino, held)
		}
	}
}

// awayWith reports whether a session that is away may have the lease for writing on an inode.
func (l *leadership) awayWith(ino ids.Inode) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if ss := l.sessions[l.locksOf(ino).told]; ss != nil && l.silent(ss) { // it is about to be
		return true
	} else if ss != nil && l.writes(ss.id, ino) { // a reach is only an estimate
		return false
	}
	a := l.barrier(lockMode, []ids.Inode{ino})
	return a != nil && a.away
}

// fewLocking is how many files are remembered in any case whose locks a client has been told.
const fewLocking = 4096

// writes reports whether a session has the lease for writing. The caller holds l.mu.
func (l *leadership) writes(s ids.Session, ino ids.Inode) bool {
	h, held := l.table.Find(s, ino)
	return held && h.Mode == Write
}

// locksOf returns what is known of an inode's locks. The caller holds l.mu.
func (l *leadership) locksOf(ino ids.Inode) *locking {
	k := l.locks.files[ino]
	if k == nil {
		if len(l.locks.files) >= l.locks.many {
			maps.DeleteFunc(l.locks.files, func(ino ids.Inode, k *locking) bool { return k.asked == 0 && !l.writes(k.told, ino) })
			l.locks.many = max(fewLocking, 2*len(l.locks.files))
		}
		k = &locking{}
		l.locks.files[ino] = k
	}
	return k
}

// lockAsked counts a request while it is served.
func (l *leadership) lockAsked(q *LockRequest) (served func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.locksOf(q.Ino)
	k.asked++
	if !q.Test {
		l.locks.askers.Note(clock.Now(), q.Session, q.Ino)
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if k.asked--; k.asked == 0 && k.told == 0 {
			delete(l.locks.files, q.Ino)
		}
	}
}

// tellLocks answers a client that has been given what it asked for, with all locks of the file if it
// alone deals with them, and has the file's lease for writing.
func (l *leadership) tellLocks(q *LockRequest) (r LockReply, err error) {
	l.mu.Lock()
	h, held := l.table.Find(q.Session, q.Ino)
	k := l.locks.files[q.Ino]
	if held && q.Lock.Domain == 0 && h.Mode == Write && !h.Recalled && k.asked == 1 && !l.locks.askers.Shared(clock.Now(), q.Session, q.Ino) {
		k.told, r.Known = q.Session, true
	}
	l.mu.Unlock()
	if r.Known {
		r.Locks, err = l.s.cfg.State.locks(q.Ino)
	}
	if l.breakable(r.Locks) { // only the leader can break them
		return LockReply{}, err
	}
	return r, err
}

// untellLocks has no other client than s go by what it was told of the locks of an inode, until
// claim is given back. What it has changed is in the log then.
func (l *leadership) untellLocks(ctx context.Context, s ids.Session, ino ids.Inode) (claim uint64, err error) {
	inos := []ids.Inode{ino}
	l.mu.Lock()
	k := l.locks.files[ino]
	if k.told == s {
		k.told = 0 // who asks has forgotten them
	}
	if l.barrier(lockMode, inos) == nil && !l.writes(k.told, ino) {
		k.told = 0
		l.mu.Unlock()
		return 0, nil
	}
	l.mu.Unlock()
	e, err := l.ask(ctx, s, lockMode, inos, func(now clock.Instant, ticket uint64) []lease.Effect {
		claim = ticket
		return l.table.Claim(now, ticket, inos, s, nil)
	})
	if err != nil {
		return 0, err
	}
	if e.Kind == lease.Gone {
		return 0, l.gone(s)
	}
	l.mu.Lock()
	k.told = 0
	l.mu.Unlock()
	return claim, nil
}

// changeLocks has the log do an operation on locks, and returns the lock that is in its way.
func (l *leadership) changeLocks(s ids.Session, op meta.Op) (conflict *meta.Lock, err error) {
	op.Time = time.Now().UnixNano()
	// Not remembered (sequence number 0): the same owner may ask twice. Not given up with the caller: who is
	// told of all locks must hear of this one.
	res, err := l.propose(l.ctx, &meta.Command{Session: s, Ops: []meta.Op{op}})
	if err != nil {
		return nil, err
	}
	if len(res.Ops) != 1 {
		return nil, errs.E(errs.Unknown, "lock", "", "no result")
	}
	switch r := &res.Ops[0]; errs.Class(r.Err) {
	case 0:
		l.mu.Lock()
		wake(l.locks.changed, op.Ino) // somebody may wait for what it gave up
		l.mu.Unlock()
		return nil, nil
	case errs.LockHeld:
		return r.Lock, nil
	default:
		return nil, errs.E(errs.Class(r.Err), "lock", "", "%s", r.Why)
	}
}
