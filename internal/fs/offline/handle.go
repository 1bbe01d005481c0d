package offline

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// ownHandle marks the numbers of the layer's handles. Others are the client's, from before the volume was managed.
const ownHandle = 0x0100_0000_0000_0000

// routeHandle also marks those for the directories of routes.
const routeHandle = 0x0080_0000_0000_0000

// handle is an open file or directory.
type handle struct {
	id     ids.Inode
	number uint64
	flags  uint32
	opened time.Time
	below  atomic.Pointer[clientHandle] // set if the client has the file open too
	lost   atomic.Bool                  // changes through it were lost

	request uint64 // by which the kernel has opened it
	saving  sync.Mutex
	slot    *fusefs.Slot // nil once it is released

	attaching sync.Mutex

	listing sync.Mutex
	list    []meta.Dirent
}

type clientHandle struct {
	ino     ids.Inode
	number  uint64
	session uint64                 // see volume.attach; 0 if it was opened while the volume was connected
	flock   atomic.Pointer[uint64] // the owner, if it may have an flock
}

// noteLock precedes a lock request through a handle, which may be nil.
func (b *clientHandle) noteLock(l meta.Lock) {
	if b != nil && l.Kind == meta.LockFlock {
		b.flock.Store(&l.Owner)
	}
}

func (h *handle) writes() bool { return h.flags&syscall.O_ACCMODE != syscall.O_RDONLY }

// closeBelow closes the client's handle, which releases its locks too.
func (h *handle) closeBelow(c *client.Tree) {
	if b := h.below.Swap(nil); b != nil {
		h.save()
		if owner := b.flock.Load(); owner != nil {
			c.Release(b.ino, b.number, *owner, true)
		} else {
			c.Release(b.ino, b.number, 0, false)
		}
	}
}

// readDir lists a directory. It calls load at the beginning.
func (h *handle) readDir(cookie uint64, emit func(meta.Dirent, uint64, *vfs.Entry) bool, load func() ([]meta.Dirent, error)) (err error) {
	h.listing.Lock()
	defer h.listing.Unlock()
	if cookie == 0 || h.list == nil {
		if h.list, err = load(); err != nil {
			return err
		}
	}
	for i := cookie; i < uint64(len(h.list)) && emit(h.list[i], i+1, nil); i++ {
	}
	return nil
}

type handleTable struct {
	memory *fusefs.Memory

	mu       sync.Mutex
	last     uint64
	byNumber map[uint64]*handle
}

func (ht *handleTable) init(m *fusefs.Memory) { ht.memory, ht.byNumber = m, map[uint64]*handle{} }

// add gives a handle its number. If the kernel has resent req, it never got the previous daemon's handle, and add
// returns that. The client closes its own.
func (ht *handleTable) add(req vfs.Request, h *handle) (undelivered *handle) {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	var resent bool
	if h.request, resent = req.ID(); resent {
		for _, old := range ht.byNumber {
			if old.request == h.request {
				undelivered = old
				ht.drop(old)
			}
		}
	}
	ht.last++
	h.number |= ownHandle | ht.last
	h.slot = ht.memory.Take(slotHandle, uint64(h.id), h.number, uint64(h.flags), h.request)
	h.save()
	ht.byNumber[h.number] = h
	return undelivered
}

// drop forgets a handle. The caller holds ht.mu.
func (ht *handleTable) drop(h *handle) {
	delete(ht.byNumber, h.number)
	h.saving.Lock()
	defer h.saving.Unlock()
	ht.memory.Free(h.slot)
	h.slot = nil
}

func (ht *handleTable) get(number uint64) *handle {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	return ht.byNumber[number]
}

func (ht *handleTable) remove(number uint64) bool {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	h, known := ht.byNumber[number]
	if known {
		ht.drop(h)
	}
	return known
}

func (ht *handleTable) all() []*handle {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	return slices.Collect(maps.Values(ht.byNumber))
}

// open creates a handle.
func (v *volume) open(req vfs.Request, id ids.Inode, flags uint32, below *clientHandle) uint64 {
	h := &handle{id: id, flags: flags, opened: clock.Cluster()}
	h.below.Store(below)
	v.local.Cache.Opened(id, 1)
	if old := v.handles.add(req, h); old != nil {
		v.local.Cache.Opened(old.id, -1)
	}
	return h.number
}

// handle returns one of the layer's handles, or a stand-in for one of the client's.
func (v *volume) handle(id ids.Inode, number uint64) *handle {
	h := v.handles.get(number)
	if h == nil {
		h = &handle{id: id, number: number}
	}
	return h
}

// numberBelow returns the client's number for a handle, or 0 if it has none.
func (t *Tree) numberBelow(id ids.Inode, number uint64) uint64 {
	v := t.of(id)
	if v == nil || number&ownHandle == 0 {
		return number
	}
	if b := v.handle(id, number).below.Load(); b != nil {
		return b.number
	}
	return 0
}
