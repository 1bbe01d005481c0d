package locks

import (
	"errors"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The words of a slot that records a lock owner. The first holds the slot's kind.
const (
	SlotInode = 1 + iota
	slotKind
	slotOwner
	slotHandle // through which a POSIX lock was last taken
)

// UnknownLocker stands for the process that has locked through a handle of the previous daemon.
const UnknownLocker = ^uint32(0)

// foreignFor is how long another session is assumed to hold a lock that the leader has reported. After
// that the client asks the leader, which may end that session if it is unresponsive.
const foreignFor = time.Second

// File is the lock state of one inode. The zero value has no locks.
type File struct {
	used      bool             // this node may hold locks
	owners    map[uint64]owner // that may hold fcntl or OFD locks
	releasing int              // closed files whose locks are being released; the kernel may reuse their owners

	local    bool          // list is complete, and this node changes it under its write lease
	list     []meta.Lock   //
	listedAt clock.Instant // when the leader reported list
	asked    uint64        // requests to the leader so far
	asking   int           // and in progress
}

type owner struct {
	fh   uint64 // the handle through which it last took a lock
	slot *fusefs.Slot
}

// Handle is the lock state of one open file.
type Handle struct {
	Locker uint32 // the process that last asked for a lock through it
	Locked bool   // a lock may have been taken through it

	flock  uint64        // the owner of the flock taken through it
	closed clock.Instant // when one of its descriptors was last closed
}

// HasFlock reports whether owner has taken an flock through the handle.
func (h *Handle) HasFlock(owner uint64) bool { return h.flock == owner }

// RestoreFlock adopts the owner of an flock that the previous process has recorded.
func (h *Handle) RestoreFlock(owner uint64) { h.flock = owner }

// Used reports whether this node may hold locks on the file.
func (f *File) Used() bool { return f.used }

// SetUsed restores or clears that.
func (f *File) SetUsed(used bool) { f.used = used }

// Local reports whether this node manages the file's locks.
func (f *File) Local() bool { return f.local }

// Uncache leaves the file's locks to the leader again.
func (f *File) Uncache() { f.local, f.list = false, nil }

// Releasing reports whether the locks of a closed file are being released.
func (f *File) Releasing() bool { return f.releasing > 0 }

// Unused reports whether the file has no lock state that must be kept.
func (f *File) Unused() bool { return !f.used && len(f.owners) == 0 }

// Through returns the handle through which an owner last took a range lock, or 0.
func (f *File) Through(owner uint64) uint64 { return f.owners[owner].fh }

// Discard forgets the owners of a file whose volume was deleted.
func (f *File) Discard(m *fusefs.Memory) {
	for _, o := range f.owners {
		m.Free(o.slot)
	}
	f.owners = nil
}

func (f *File) setOwner(id uint64, o owner) {
	if f.owners == nil {
		f.owners = map[uint64]owner{}
	}
	f.owners[id] = o
}

// certain reports whether the local list can be trusted that held, which may be nil, is what conflicts
// with a request of session s.
func (f *File) certain(held *meta.Lock, s ids.Session) bool {
	return held == nil || held.Session == s || clock.Now().Sub(f.listedAt) < foreignFor
}

// errNoChange means that the locks are already as requested.
var errNoChange = errors.New("no change")

// Change is a local change of a file's locks.
type Change struct {
	Op meta.Op

	file    *File
	lock    meta.Lock
	wait    bool
	limited bool // see Client.Limited
	next    []meta.Lock
}

// Check refuses the change or defers it to the leader. The caller holds the inode's lock.
func (c *Change) Check() (leader bool, err error) {
	f := c.file
	next, held, ok := meta.WithLock(f.list, c.lock)
	switch c.next, c.Op.Len = next, uint64(len(f.list)); {
	case !f.local:
		return true, nil
	case held != nil && !c.wait && c.lock.Kind == meta.LockPosix && f.certain(held, c.lock.Session):
		return false, errs.LockHeld.Err()
	case !ok, c.limited && len(f.list) > meta.MaxClientCachedLocks:
		return true, nil
	case slices.Equal(next, f.list):
		return false, errNoChange
	}
	return false, nil
}

// Apply makes the change, without the inode's lock having been released since Check.
func (c *Change) Apply() { c.file.list = c.next }
