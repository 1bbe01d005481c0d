package client

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// kernelCache tracks what the kernel caches of a volume, grants its cache timeouts and invalidates it. Its
// state for each inode is in kernelState and dirState.
type kernelCache struct {
	cfg    *Config
	sess   *session.Session
	inodes *inodeTable

	mount     atomic.Pointer[Kernel] // nil while nothing is mounted
	lapsed    atomic.Int64           // the clock.Instant at which names last timed out because they could not be expired
	inherited clock.Instant          // when the previous process's state was restored, or 0
	tree      treeListing
}

// invalidate makes the kernel drop an inode's attributes and n bytes of its pages from off. If n is 0 it
// drops all pages from off, and if off is negative, none.
func (kc *kernelCache) invalidate(in *inode, off, n int64) error {
	k := kc.mount.Load()
	if k == nil {
		return nil
	}
	_, err := (*k).InvalidateInode(in.ino, off, n)
	return err
}

// withdraw invalidates the attributes and all pages from off before another node changes the inode. If a
// reply that introduces the inode has not reached the kernel yet, it waits for that reply.
func (kc *kernelCache) withdraw(ctx context.Context, in *inode, off int64) error {
	k := kc.mount.Load()
	if k == nil {
		return nil
	}
	over := kc.sess.Expires() // no cache timeout is longer, and none is granted meanwhile
	for {
		known, err := (*k).InvalidateInode(in.ino, off, 0)
		if known || err != nil {
			return err
		}
		in.mu.Lock()
		told := in.kernel.lookups > 0
		in.mu.Unlock()
		if !told || !clock.Now().Before(over) {
			return nil
		}
		if clock.Sleep(ctx, time.Millisecond/4); ctx.Err() != nil {
			return opctx.Err(ctx, "a reply to a program has not reached the kernel")
		}
	}
}

// keepPages makes the kernel pass the next reply on to the program without caching it, and reports whether it
// will. The kernel drops a file's pages whenever it learns a new mtime, even after a local write through
// those pages. Uncached attributes cost a request before every read, so this stops once it has cost as much
// as refilling the pages.
func (kc *kernelCache) keepPages(in *inode) bool {
	in.mu.Lock()
	keep := in.keepsPages() && in.holds(kc.sess, server.Read)
	if keep {
		in.kernel.keeps--
	}
	in.mu.Unlock()
	// The kernel discards the reply to a request that it sent before an invalidation.
	return keep && kc.invalidate(in, -1, 0) == nil
}

// launder makes the kernel write back a file's dirty mapped pages from an offset, which it does not do by
// itself before requests that depend on them. It must not be called during a size change, or while admitted.
func (kc *kernelCache) launder(ctx context.Context, in *inode, from uint64) error {
	return kc.launderRange(ctx, in, from, 0)
}

// launderRange is launder for n bytes, or for the rest of the file if n is 0.
func (kc *kernelCache) launderRange(ctx context.Context, in *inode, from uint64, n int) error {
	if !in.mapped() {
		return nil
	}
	if err := kc.invalidate(in, int64(from), int64(n)); err != nil {
		return err
	}
	return kc.awaitWriteBacks(ctx, in)
}

// awaitWriteBacks completes an invalidation: it waits for mapped pages that were on their way from the kernel already.
func (kc *kernelCache) awaitWriteBacks(ctx context.Context, in *inode) error {
	k := kc.mount.Load()
	if k == nil || !in.mapped() {
		return nil
	}
	return (*k).AwaitWriteBacks(ctx, in.ino)
}

// mapped reports whether programs may have changed the file through a mapping.
func (in *inode) mapped() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.hold.Pages.Mapped()
}

// knows reports whether the kernel has looked an inode up and not forgotten it.
func (kc *kernelCache) knows(ino ids.Inode) bool {
	in := kc.inodes.awake(ino)
	if in == nil {
		return false
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.kernel.lookups > 0
}

// entry builds the attributes for a reply, with their cache timeout. The caller holds in.mu.
func (kc *kernelCache) entry(req vfs.Request, in *inode) vfs.Entry {
	e := vfs.Entry{Attr: in.attr}
	if !req.InProcess {
		in.kernel.appending.revealSize()
	}
	in.kernel.linked = in.kernel.linked && !in.holds(kc.sess, server.Read)
	for _, p := range []*journal.Pending{in.changes.Flushing, in.changes.Pending} {
		if p != nil { // overwritten or new: known when it is flushed, new is likely
			e.Attr.Alloc = max(e.Attr.Alloc, min(e.Attr.Alloc+uint64(p.Bytes()), e.Attr.Size))
		}
	}
	if !req.InProcess && !in.hold.Revoking() && in.holds(kc.sess, server.Read) && (!in.isDir() || kc.mayPromise(in)) {
		e.Until = kc.sess.Expires()
		if in.isDir() {
			in.names.promised.answer(req.Pid, clock.Now())
		}
	}
	return e
}

// countLookup counts a lookup by the kernel, which adopts the size in the reply to the first one. The caller
// holds in.mu.
func (kc *kernelCache) countLookup(req vfs.Request, in *inode) {
	if in.kernel.lookups == 0 {
		in.kernel.sized, in.kernel.rights = true, rights{}
		if in.holds(kc.sess, server.Read) {
			in.kernel.rights = rightsOf(&in.attr)
		}
	}
	if in.kernel.lookups++; req.InProcess {
		in.kernel.transient++
	}
	if in.slot == nil {
		in.slot = kc.cfg.Memory.Take(slotInode, uint64(in.ino))
		in.save()
	}
	in.slot[inodeLookups].Store(in.kernel.lookups - in.kernel.transient)
}

// forget subtracts from the kernel's lookups.
func (kc *kernelCache) forget(ino ids.Inode, n uint64) {
	if kc.inodes.forgetAsleep(ino, n) {
		return
	}
	in := kc.inodes.get(ino)
	in.mu.Lock()
	in.kernel.lookups -= min(n, in.kernel.lookups)
	in.kernel.transient -= min(n, in.kernel.transient) // if these were the kernel's, the in-process caller's follow
	if in.slot != nil {
		in.slot[inodeLookups].Store(in.kernel.lookups - in.kernel.transient)
	}
	if in.kernel.lookups == 0 && ino != ids.RootInode {
		kc.cfg.Memory.Free(in.slot)
		in.slot = nil
	}
	in.mu.Unlock()
}

// newEntry is entry for an inode that was just created with attributes a. No other program can have it yet,
// because the kernel holds the directory's lock.
func (kc *kernelCache) newEntry(req vfs.Request, in *inode, a meta.Attr) vfs.Entry {
	in.mu.Lock()
	defer in.mu.Unlock()
	if a.Nlink == 0 || !in.holds(kc.sess, server.Read) {
		return vfs.Entry{Attr: a}
	}
	return kc.entry(req, in)
}
