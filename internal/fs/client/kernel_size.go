package client

import (
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The kernel asks for a file's size before read and stat, but not before sendfile, copy_file_range or a page fault. Two rules
// make those calls see what another node has appended: a read corrects the kernel's size before it is answered, and a recall
// leaves the size of an open file slightly too large, so that a call at the old end causes a read.

const (
	// answersLimit is how long a recall waits for replies with attributes before it leaves the kernel's size as it is.
	answersLimit = 100 * time.Millisecond
	// maxAskers is how many of the threads that have last asked for an open file's attributes are remembered.
	maxAskers = 16
)

// resizing is the state of those rules for one inode.
type resizing struct {
	askers      *[]uint32 // threads that may be about to read the kernel's size; nil for most inodes
	answering   int32     // requests for attributes whose replies have not reached the kernel
	overstating bool      // from the start of overstateSize until the end of its revocation
	overstated  bool      // the kernel's size may be too large
	correcting  bool      // correctSize is in progress
}

// syncSize makes the kernel adopt an open file's current size. The kernel may discard a reply that crosses a
// recall, and reads would then use the old size. Once the size is right under a lease it stays right, because
// the kernel tracks local changes itself.
func (kc *kernelCache) syncSize(ctx context.Context, in *inode) {
	in.mu.Lock()
	defer in.mu.Unlock()
	k := kc.mount.Load()
	if in.kernel.sized && (in.kernel.keeps == 0 || in.kernel.rights == rightsOf(&in.attr)) || in.open.count == 0 || k == nil {
		return
	}
	in.mu.Unlock()
	has, err := (*k).Refresh(ctx, in.ino)
	in.mu.Lock()
	if err != nil {
		kc.cfg.Log.Warn("the kernel may use a stale file size", "inode", uint64(in.ino), "err", err)
		return
	}
	in.kernel.sized, in.kernel.rights = in.holds(kc.sess, server.Read) && in.attr.Size == has.Size, rightsOf(&has)
	in.kernel.resizing.overstated = in.kernel.resizing.overstated && !in.kernel.sized
}

// correctSize precedes the reply to an admitted read if the kernel's size may be wrong.
func (kc *kernelCache) correctSize(ctx context.Context, in *inode) {
	in.mu.Lock()
	defer in.mu.Unlock()
	r := &in.kernel.resizing
	for r.correcting {
		if in.wait(ctx) != nil {
			return
		}
	}
	k := kc.mount.Load()
	if in.kernel.sized || k == nil || in.kernel.lookups == in.kernel.transient {
		return
	}
	r.correcting = true
	size := in.attr.Size
	in.mu.Unlock()
	has, err := (*k).CorrectSize(ctx, in.ino, size)
	in.mu.Lock()
	r.correcting = false
	in.changed()
	if err != nil { // the kernel ignores new sizes while a local program changes the size itself
		kc.cfg.Log.Debug("the kernel may use a stale file size", "inode", uint64(in.ino), "err", err)
		return
	}
	in.kernel.sized = in.holds(kc.sess, server.Read) && in.attr.Size == has
	r.overstated = r.overstated && !in.kernel.sized
}

// mayOverstate reports whether programs have the file open, and only for reading. The kernel takes the position of an append,
// and the length of a mapping's last page, from its own size. The caller holds in.mu.
func (in *inode) mayOverstate() bool {
	return in.attr.Mode&syscall.S_IFMT == syscall.S_IFREG && in.open.count > in.open.lingering && !in.hold.Pages.HasWriters() &&
		in.kernel.lookups > in.kernel.transient
}

// overstateSize ends the invalidation of a recalled file. It does nothing if a program that has just got the size might see
// the larger one, as lseek would. The caller holds in.mu, and the gate is closed.
func (kc *kernelCache) overstateSize(ctx context.Context, in *inode, patience time.Duration) error {
	k, r := kc.mount.Load(), &in.kernel.resizing
	if k == nil || !in.mayOverstate() {
		return nil
	}
	r.overstating = true
	limited, cancel := context.WithTimeout(ctx, answersLimit)
	defer cancel()
	for r.answering > 0 {
		if in.wait(limited) != nil {
			return nil
		}
	}
	if !in.mayOverstate() {
		return nil
	}
	var askers []uint32
	if r.askers != nil {
		askers, r.askers = *r.askers, nil
	}
	size := in.attr.Size
	in.kernel.sized, r.overstated = false, true
	in.mu.Unlock()
	stored := (*k).OverstateSize(in.ino, size, askers)
	in.mu.Lock()
	if stored == nil {
		return nil
	}
	return kc.awaitBehindGate(ctx, in, patience, func() error { <-stored; return nil })
}

// beginAnswer keeps a request for an open file's attributes apart from overstateSize, until the reply has been sent.
func (kc *kernelCache) beginAnswer(ctx context.Context, req vfs.Request, ino ids.Inode) error {
	in := kc.inodes.awake(ino)
	if in == nil || req.InProcess || req.Reentrant() {
		return nil
	}
	r := &in.kernel.resizing
	in.mu.Lock()
	for r.overstating && in.hold.Gated() {
		if err := in.wait(ctx); err != nil {
			in.mu.Unlock()
			return err
		}
	}
	if !in.mayOverstate() {
		in.mu.Unlock()
		return nil
	}
	if r.askers == nil {
		r.askers = new([]uint32)
	}
	askers := append(slices.DeleteFunc(*r.askers, func(t uint32) bool { return t == req.Pid }), req.Pid)
	*r.askers = askers[max(0, len(askers)-maxAskers):]
	r.answering++
	in.mu.Unlock()
	req.AfterReply(func() {
		in.mu.Lock()
		defer in.mu.Unlock()
		r.answering--
		in.changed()
	})
	return nil
}

// awaitOverstated follows the admission of an open for writing, and reports whether the kernel's size may be too large.
func (in *inode) awaitOverstated(ctx context.Context) (overstated bool, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for err == nil && in.kernel.resizing.overstating {
		err = in.wait(ctx)
	}
	return in.kernel.resizing.overstated, err
}
