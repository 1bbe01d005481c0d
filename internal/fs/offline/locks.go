package offline

import (
	"context"
	"maps"
	"slices"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/mirror"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// lockTable has the locks of this machine's programs. It records what the cluster grants, and decides while the volume
// is disconnected.
type lockTable struct {
	mu      sync.Mutex
	byFile  map[ids.Inode]map[lockOwner]heldLocks
	changed notify.Broadcast
}

type lockOwner struct {
	kind  meta.LockKind
	owner uint64
}

type heldLocks struct {
	handle *handle // through which the last one was taken
	locks  []meta.Lock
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
func (lt *lockTable) set(h *handle, l meta.Lock, granted func() bool) error {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	owner := lockOwner{l.Kind, l.Owner}
	if !granted() && lt.obstacle(h.id, l) != nil {
		if l.Kind == meta.LockFlock { // as in Linux, a conversion gives the old lock up first
			lt.drop(h.id, func(o lockOwner, _ heldLocks) bool { return o == owner })
		}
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
	lt.byFile[h.id][owner] = heldLocks{h, locks}
	lt.drop(h.id, func(_ lockOwner, held heldLocks) bool { return len(held.locks) == 0 })
	lt.changed.Notify()
	return nil
}

// drop releases some owners' locks on a file. The caller holds lt.mu.
func (lt *lockTable) drop(id ids.Inode, which func(lockOwner, heldLocks) bool) {
	owners := lt.byFile[id]
	before := len(owners)
	if maps.DeleteFunc(owners, which); len(owners) == 0 {
		delete(lt.byFile, id)
	}
	if len(owners) < before {
		lt.changed.Notify()
	}
}

// closed releases a process's POSIX locks.
func (lt *lockTable) closed(id ids.Inode, owner uint64) {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	lt.drop(id, func(o lockOwner, _ heldLocks) bool { return o == lockOwner{meta.LockPosix, owner} })
}

// released releases the locks that belong to a handle.
func (lt *lockTable) released(id ids.Inode, fh uint64) {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	lt.drop(id, func(_ lockOwner, held heldLocks) bool { return held.handle.number == fh })
}

func (lt *lockTable) flockOf(h *handle) (owner uint64, flocked bool) {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	for o, held := range lt.byFile[h.id] {
		if o.kind == meta.LockFlock && held.handle == h {
			return o.owner, true
		}
	}
	return 0, false
}

func (lt *lockTable) all() (list []heldLocks) {
	lt.mu.Lock()
	defer lt.mu.Unlock()
	for _, owners := range lt.byFile {
		list = slices.AppendSeq(list, maps.Values(owners))
	}
	return list
}

// GetLock implements vfs.Tree.
func (t *Tree) GetLock(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, l meta.Lock) (meta.Lock, error) {
	v := t.of(ino)
	if v == nil {
		return t.below.GetLock(ctx, req, ino, fh, l)
	}
	return serve(ctx, v, req, ino, func(ctx context.Context) (meta.Lock, error) {
		return t.below.GetLock(ctx, req, v.mirror.RemoteOf(ino), t.numberBelow(ino, fh), l)
	}, func() (meta.Lock, error) {
		v.locks.mu.Lock()
		defer v.locks.mu.Unlock()
		if in := v.locks.obstacle(ino, l); in != nil {
			return *in, nil
		}
		l.Type = syscall.F_UNLCK
		return l, nil
	})
}

// SetLock implements vfs.Tree.
func (t *Tree) SetLock(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, l meta.Lock, wait bool) error {
	v := t.of(ino)
	if v == nil {
		return t.below.SetLock(ctx, req, ino, fh, l, wait)
	}
	h, connected := v.handle(ino, fh), func() bool { return v.connected.current() != nil }
	for {
		changed := v.locks.changed.Wait()
		_, err := serve(ctx, v, req, ino, func(ctx context.Context) (none, error) {
			if err := t.below.SetLock(ctx, req, v.mirror.RemoteOf(ino), t.numberBelow(ino, fh), l, wait); err != nil {
				return none{}, err
			}
			if !connected() {
				return none{}, mirror.ErrDisconnected
			}
			return none{}, v.locks.set(h, l, connected)
		}, func() (none, error) { return none{}, v.locks.set(h, l, func() bool { return false }) })
		if err == nil && l.Type != syscall.F_UNLCK && connected() && !v.isCoherent() { // pages from the Mirror must not be read under it
			v.invalidateOpen()
		}
		if !wait || !errs.Has(err, errs.LockHeld) {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errs.Interrupted.Err()
		}
	}
}
