package client

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// handle is an open file or directory.
type handle struct {
	in     *inode
	flags  uint32
	author *authors.Author // nil if the daemon has opened it to refresh the kernel's cache
	mu     sync.Mutex
	lost   bool // a change made through it was dropped
	list   []meta.Dirent
	read   bool   // list is filled
	epoch  uint64 // the session's epoch plus its losses, as of list; lost versions are reused
	shares bool   // it uses the kernel's cached listing
	over   bool   // closed; the slot may have been reused
	slot   *fusefs.Slot
	stream stream      // of an in-process or direct reader
	direct atomic.Bool // it bypasses the page cache; unknown after a restart

	refused error // why mapped pages of the file were dropped

	locks locks.Handle // guarded by in.mu
}

// close records that programs have closed the handle, which the leader may not know yet.
func (h *handle) close() {
	h.mu.Lock()
	h.over = true
	h.slot[handleFlags].Store(h.slot[handleFlags].Load() | handleClosed)
	h.mu.Unlock()
}

// lose makes the handle return EIO from now on.
func (h *handle) lose() {
	h.mu.Lock()
	h.lost = true
	if !h.over {
		h.slot[handleFlags].Store(h.slot[handleFlags].Load() | handleLost)
	}
	h.mu.Unlock()
}

// setRefused sets the error of the handle's closes. Each descriptor gets it, because the first may be a child's.
func (h *handle) setRefused(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refused = err
}

// closeError is check for a close.
func (h *handle) closeError() error {
	if err := h.check(); err != nil || h == nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.refused
}

// saveFlocker records the owner of an flock where the next process finds it too.
func (h *handle) saveFlocker(owner uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isOpenFile() {
		h.slot[handleFlocker].Store(owner)
	}
}

// savedFlocker returns the owner that has asked for an flock through the handle, or 0.
func (h *handle) savedFlocker() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.isOpenFile() {
		return 0
	}
	return h.slot[handleFlocker].Load()
}

// isOpenFile reports whether the handle still has its slot, and is not a directory's. The caller holds h.mu.
func (h *handle) isOpenFile() bool { return !h.over && h.slot[handleFlags].Load()&handleDir == 0 }

// check returns an error if a change made through the handle was lost.
func (h *handle) check() error {
	if h == nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lost {
		return session.LostError()
	}
	return nil
}

func (h *handle) writes() bool { return h.flags&accMode != syscall.O_RDONLY }

// handleTable holds a volume's open files and directories.
type handleTable struct {
	cfg *Config

	mu       sync.Mutex
	byNumber map[uint64]*handle
	last     uint64 // the highest number used
}

// add creates a handle for a request, and returns its number. kind is 0 or handleDir.
func (ht *handleTable) add(req vfs.Request, opener uint32, in *inode, flags uint32, kind uint64) uint64 {
	request, _ := req.ID()
	if req.InProcess {
		kind |= handleInProcess
	}
	author := ht.cfg.authors.Of(req.Pid)
	kind |= uint64(author.Sandbox()+1) << handleSandbox
	if req.Reentrant() {
		author = nil
	}
	ht.mu.Lock()
	defer ht.mu.Unlock()
	ht.last++
	ht.byNumber[ht.last] = &handle{in: in, flags: flags, author: author, slot: ht.cfg.Memory.Take(slotHandle, ht.last, uint64(in.ino), uint64(flags)|kind, request, 0, 0, uint64(opener))}
	return ht.last
}

// restore adopts a handle number of the previous process. h is nil if the handle was being closed.
func (ht *handleTable) restore(fh uint64, h *handle) {
	ht.last = max(ht.last, fh)
	if h != nil {
		ht.byNumber[fh] = h
	}
}

// remove takes a handle out of the table and returns it, or nil.
func (ht *handleTable) remove(fh uint64) *handle {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	h := ht.byNumber[fh]
	delete(ht.byNumber, fh)
	return h
}

// removeAll empties the table and returns what it held.
func (ht *handleTable) removeAll() map[uint64]*handle {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	all := ht.byNumber
	ht.byNumber = map[uint64]*handle{}
	return all
}

func (ht *handleTable) size() int {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	return len(ht.byNumber)
}

func (ht *handleTable) all() []*handle {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	return slices.Collect(maps.Values(ht.byNumber))
}

// openedBy returns the handle that a request has opened, or 0.
func (ht *handleTable) openedBy(request uint64) uint64 {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	for fh, h := range ht.byNumber {
		if h.slot[handleRequest].Load() == request {
			return fh
		}
	}
	return 0
}

// appendFiles appends the files that programs have open on an inode, or on any if ino is 0.
func (ht *handleTable) appendFiles(out []Handle, ino ids.Inode) []Handle {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	for fh, h := range ht.byNumber {
		if (ino == 0 || h.in.ino == ino) && h.slot[handleFlags].Load()&(handleDir|handleInProcess) == 0 {
			out = append(out, Handle{h.in.ino, fh, h.flags, uint32(h.slot[handleOpener].Load())})
		}
	}
	return out
}

func (ht *handleTable) setOpener(fh uint64, thread uint32) {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	if h := ht.byNumber[fh]; h != nil {
		h.slot[handleOpener].Store(uint64(thread))
	}
}

// get returns an open handle, or nil.
func (ht *handleTable) get(fh uint64) *handle {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	return ht.byNumber[fh]
}

// flocker returns the handle through which an owner has taken an flock, or nil. The caller holds in.mu.
func (ht *handleTable) flocker(in *inode, owner uint64) *handle {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	for _, h := range ht.byNumber {
		if h.in == in && h.locks.HasFlock(owner) {
			return h
		}
	}
	return nil
}

// fail makes the writable handles of the given inodes return EIO from now on, and all handles of those that
// map to true.
func (ht *handleTable) fail(ins map[*inode]bool) {
	for _, h := range ht.all() {
		if all, ok := ins[h.in]; ok && (all || h.flags&accMode != 0) {
			h.lose()
		}
	}
}
