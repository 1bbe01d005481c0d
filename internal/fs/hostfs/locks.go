package hostfs

import (
	"cmp"
	"context"
	"math"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A lock in a view is one of the other node's kernel, so that programs there see it. Each owner has the file open
// there once more, and his locks are that descriptor's.

// lockAgain is how often a lock is tried for which a program waits.
const lockAgain = 20 * time.Millisecond

type lockKey struct {
	owner uint64
	flock bool
}

// locker is an owner's descriptor.
type locker struct {
	handle uint64
	via    uint64 // the handle through which he has locked
	slot   *fusefs.Slot
}

// locks are those of a view.
type locks struct {
	mu sync.Mutex
	of map[ids.Inode]map[lockKey]locker
}

// locked reports whether somebody may have a lock of an inode.
func (v *view) locked(ino ids.Inode) bool {
	v.locks.mu.Lock()
	defer v.locks.mu.Unlock()
	return len(v.locks.of[ino]) > 0
}

// any reports whether somebody may have a lock of any inode.
func (ls *locks) any() bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return len(ls.of) > 0
}

// locker returns the handle that has an owner's locks; 0 if he has none, and via is 0 too.
func (v *view) locker(ctx context.Context, req vfs.Request, ino ids.Inode, key lockKey, via uint64) (uint64, error) {
	v.locks.mu.Lock()
	l := v.locks.of[ino][key]
	v.locks.mu.Unlock()
	v.mu.Lock()
	f := v.files[via]
	v.mu.Unlock()
	if l.handle != 0 || f == nil {
		return l.handle, nil
	}
	// His record locks may come through any of his descriptors. For flock all do, and he may have no right to his by now.
	modes := [2]uint32{unix.O_RDWR, f.flags & unix.O_ACCMODE}
	if key.flock {
		modes = [2]uint32{modes[1], unix.O_RDONLY}
	}
	fh, _, err := v.open(ctx, ino, modes[0], false)
	if err != nil && modes[1] != modes[0] {
		fh, _, err = v.open(ctx, ino, modes[1], false)
	}
	if err != nil {
		return 0, err
	}
	v.openers.add(fh, req)
	v.locks.mu.Lock()
	defer v.locks.mu.Unlock()
	if l = v.locks.of[ino][key]; l.handle != 0 { // of another thread of his
		v.drop(fh)
		return l.handle, nil
	}
	flock := uint64(0)
	if key.flock {
		flock = 1
	}
	v.locks.put(ino, key, locker{fh, via, v.memory.Take(slotLocker, uint64(ino), key.owner, flock, via)})
	return fh, nil
}

// put notes an owner. The caller holds ls.mu.
func (ls *locks) put(ino ids.Inode, key lockKey, l locker) {
	if ls.of[ino] == nil {
		ls.of[ino] = map[lockKey]locker{}
	}
	ls.of[ino][key] = l
}

// unlock ends all locks of some owners, and returns when the other node has.
func (v *view) unlock(req vfs.Request, ino ids.Inode, is func(key *lockKey, via uint64) bool) {
	var handles []uint64
	v.locks.mu.Lock()
	owners := v.locks.of[ino]
	end := func(key lockKey) {
		handles = append(handles, owners[key].handle)
		v.memory.Free(owners[key].slot)
		delete(owners, key)
	}
	for key, l := range owners {
		if key != wholeView && is(&key, l.via) {
			end(key)
		}
	}
	if _, has := owners[wholeView]; has && len(owners) == 1 {
		end(wholeView)
	}
	if len(owners) == 0 {
		delete(v.locks.of, ino)
	}
	v.locks.mu.Unlock()
	for _, fh := range handles {
		ctx, cancel := opctx.Until(context.Background(), req, req.Abandoned)
		v.use(ctx, fh, request{Op: opClose}, nil) // else drop tries again
		cancel()
		v.drop(fh)
	}
}

// Flush is close: what was written is with the other node, and the owner's record locks end.
func (v *view) Flush(_ context.Context, req vfs.Request, ino ids.Inode, _, owner uint64) error {
	v.unlock(req, ino, func(key *lockKey, _ uint64) bool { return *key == lockKey{owner: owner} })
	return nil
}

// SetLock takes, changes or releases a lock.
func (v *view) SetLock(ctx context.Context, req vfs.Request, ino ids.Inode, via uint64, l meta.Lock, wait bool) error {
	if l.Type == unix.F_UNLCK {
		via = 0
	}
	fh, err := v.locker(ctx, req, ino, lockKey{l.Owner, l.Kind == meta.LockFlock}, via)
	claims := v.moveIndexLock(ino, &l) && l.Type != unix.F_UNLCK
	for fh != 0 {
		if err = nil; claims {
			err = v.claimIndex(ctx, ino, via)
		}
		if err == nil {
			_, _, err = v.use(ctx, fh, request{Op: opLock, Lock: &l}, nil)
		}
		if err != syscall.EAGAIN || !wait {
			break
		}
		if !clock.Sleep(ctx, lockAgain) {
			return errs.Interrupted.Err()
		}
	}
	if err == nil && l.Type != unix.F_UNLCK {
		return v.afterLock(req.Abandoned)
	}
	return err
}

// GetLock returns the first lock in the way of l.
func (v *view) GetLock(ctx context.Context, req vfs.Request, ino ids.Inode, through uint64, l meta.Lock) (meta.Lock, error) {
	fh, _ := v.locker(ctx, req, ino, lockKey{owner: l.Owner}, 0)
	moved := v.moveIndexLock(ino, &l)
	a, _, err := v.use(ctx, cmp.Or(fh, through), request{Op: opTestLock, Lock: &l}, nil)
	if err != nil || a.Lock == nil {
		return meta.Lock{}, err
	}
	if moved {
		a.Lock.Start, a.Lock.End = indexInUse, indexInUse
	}
	return *a.Lock, nil
}

// lock does at the node that has the file what a request says about a lock. It never waits.
func lock(fd int, q *request) (*meta.Lock, error) {
	l := q.Lock
	if l == nil {
		return nil, unix.EINVAL
	}
	if l.Kind == meta.LockFlock {
		how := map[uint32]int{unix.F_RDLCK: unix.LOCK_SH, unix.F_WRLCK: unix.LOCK_EX, unix.F_UNLCK: unix.LOCK_UN}
		return nil, unix.Flock(fd, how[l.Type]|unix.LOCK_NB)
	}
	f := unix.Flock_t{Type: int16(l.Type), Start: int64(l.Start)}
	if l.End < math.MaxInt64 {
		f.Len = int64(l.End-l.Start) + 1
	}
	if q.Op == opLock {
		return nil, unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &f)
	}
	err := unix.FcntlFlock(uintptr(fd), unix.F_OFD_GETLK, &f)
	in := &meta.Lock{Kind: l.Kind, Type: uint32(f.Type), Start: uint64(f.Start), End: math.MaxInt64}
	if f.Len > 0 {
		in.End = uint64(f.Start + f.Len - 1)
	}
	return in, err
}
