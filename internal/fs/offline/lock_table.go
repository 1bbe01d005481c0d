package offline

import (
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// lockLinger is for how long a volume stays connected over a weak link after a lock request, because more tend to follow.
const lockLinger = 5 * time.Second

// lockTable has the locks of this machine's programs. It records what the cluster grants, and decides while the volume
// is unreachable.
type lockTable struct {
	memory *fusefs.Memory

	mu       sync.Mutex
	byFile   map[ids.Inode]map[lockOwner]heldLocks
	requests int
	idle     clock.Instant // when lockLinger ends
	changed  notify.Broadcast
}

type lockOwner struct {
	kind  meta.LockKind
	owner uint64
}

type heldLocks struct {
	handle *handle // through which the last one was taken
	locks  []meta.Lock
	grant  *clientHandle // through which the cluster has granted them all, or nil
	slots  []*fusefs.Slot
}

func (held heldLocks) confirmed() bool {
	return held.grant != nil && held.grant == held.handle.below.Load()
}

// obstacle returns a lock of another owner that conflicts with l. The caller holds lt.mu.
func (lt *lockTable) obstacle(id ids.Inode, l meta.Lock) *meta.Lock {
	for _, held := range lt.byFile[id] {
		if _, in, _ := meta.WithLock(held.locks, l); in != nil {
			return in
		}
	}
	return nil
}

// set takes or releases a lock. If granted returns true, other owners' locks do not count: their release may not have
// been recorded yet.
func (lt *lockTable) set(h *handle, l meta.Lock, grant *clientHandle, granted func() bool) error {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	owner := lockOwner{l.Kind, l.Owner}
	if !granted() && lt.obstacle(h.id, l) != nil {
		return errs.LockHeld.Err()
	}
	locks, _, ok := meta.WithLock(lt.byFile[h.id][owner].locks, l)
	if !ok {
		return syscall.ENOLCK
	}
	if lt.byFile == nil {
		lt.byFile = map[ids.Inode]map[lockOwner]heldLocks{}
	}
	if lt.byFile[h.id] == nil {
		lt.byFile[h.id] = map[lockOwner]heldLocks{}
	}
	old, had := lt.byFile[h.id][owner]
	if had && !old.confirmed() {
		grant = nil
	}
	lt.byFile[h.id][owner] = heldLocks{h, locks, grant, lt.saveLocks(h, locks)}
	lt.free(old) // last, so that a daemon that is killed here loses no lock
	lt.drop(h.id, func(_ lockOwner, held heldLocks) bool { return len(held.locks) == 0 })
	lt.changed.Notify()
	return nil
}

// drop releases some owners' locks on a file. The caller holds lt.mu.
func (lt *lockTable) drop(id ids.Inode, which selector) {
	owners := lt.byFile[id]
	before := len(owners)
	for o, held := range owners {
		if which(o, held) {
			lt.free(held)
			delete(owners, o)
		}
	}
	if len(owners) == 0 {
		delete(lt.byFile, id)
	}
	if len(owners) < before {
		lt.changed.Notify()
	}
}

func (lt *lockTable) free(held heldLocks) {
	for _, s := range held.slots {
		lt.memory.Free(s)
	}
}

// A selector chooses among the owners of a file's locks.
type selector = func(lockOwner, heldLocks) bool

func ownedBy(kind meta.LockKind, owner uint64) selector {
	return func(o lockOwner, _ heldLocks) bool { return o == lockOwner{kind, owner} }
}

func takenThrough(fh uint64) selector {
	return func(_ lockOwner, held heldLocks) bool { return held.handle.number == fh }
}

// release drops some owners' locks on a file, and returns them.
func (lt *lockTable) release(id ids.Inode, which selector) (released []heldLocks) {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	for o, held := range lt.byFile[id] {
		if which(o, held) {
			released = append(released, held)
		}
	}
	lt.drop(id, which)
	return released
}

func (lt *lockTable) has(id ids.Inode, which selector) bool {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	for o, held := range lt.byFile[id] {
		if which(o, held) {
			return true
		}
	}
	return false
}

// weakens reports whether l may release or downgrade a lock of its owner.
func (lt *lockTable) weakens(id ids.Inode, l meta.Lock) bool {
	return l.Type != syscall.F_WRLCK && lt.has(id, func(o lockOwner, held heldLocks) bool {
		return o == lockOwner{l.Kind, l.Owner} && slices.ContainsFunc(held.locks, func(old meta.Lock) bool { return old.Type != l.Type })
	})
}

// unconfirmed reports whether a file has a lock that excludes only this machine's programs.
func (lt *lockTable) unconfirmed(id ids.Inode) bool {
	return lt.has(id, func(_ lockOwner, held heldLocks) bool { return !held.confirmed() })
}

// confirm records that the cluster has granted an owner's locks.
func (lt *lockTable) confirm(held heldLocks, grant *clientHandle) {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	owners, o := lt.byFile[held.handle.id], lockOwner{held.locks[0].Kind, held.locks[0].Owner}
	if now, ok := owners[o]; ok {
		now.grant = grant
		owners[o] = now
	}
}

// test returns a lock that conflicts with l, or l as an unlock.
func (lt *lockTable) test(id ids.Inode, l meta.Lock) meta.Lock {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	if in := lt.obstacle(id, l); in != nil {
		return *in
	}
	l.Type = syscall.F_UNLCK
	return l
}

// request counts a program that asks for a lock, until done is called.
func (lt *lockTable) request() (done func()) {
	add := func(n int) {
		lt.mu.Lock()
		defer lt.mu.Unlock()
		lt.requests, lt.idle = lt.requests+n, clock.Now().Add(lockLinger)
	}
	add(1)
	return func() { add(-1) }
}

// inUse reports whether programs hold or want locks, or did so a moment ago.
func (lt *lockTable) inUse() bool {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	return len(lt.byFile)+lt.requests > 0 || clock.Now().Before(lt.idle)
}

func (lt *lockTable) all() (list []heldLocks) {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	for _, owners := range lt.byFile {
		list = slices.AppendSeq(list, maps.Values(owners))
	}
	return list
}
