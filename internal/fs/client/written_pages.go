package client

import (
	"context"
	"os"

	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// storeFrom is how many bytes of a file a flush must have for them to be stored in the page cache. Less is
// cheaper to read again.
const storeFrom = 512 << 10

// storePages copies the content that is being flushed into the page cache, which write-only handles bypass.
// Changes, revocations and opens that allow writable mappings wait during each copy. Reads must not, because
// they may have locked a page: posix_fadvise starts them even through a write-only handle.
func (kc *kernelCache) storePages(ctx context.Context, in *inode, flushing *journal.Pending) {
	k := kc.mount.Load()
	current := func() bool {
		return in.changes.Flushing == flushing && in.holds(kc.sess, server.Write) && in.hold.MayStore(in.open.count) && in.keepsPages()
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if k == nil || !current() {
		return
	}
	for _, r := range flushing.Pages(uint64(os.Getpagesize())) {
		for in.kernel.changing > 0 && current() {
			if in.wait(ctx) != nil {
				return
			}
		}
		if !current() || in.changes.Pending.Touches(r.Off, r.End) {
			continue
		}
		in.hold.Store()
		in.kernel.appending.revealSize()
		in.mu.Unlock()
		err := (*k).StorePages(in.ino, r.Off, r.Parts)
		in.mu.Lock()
		in.hold.Stored()
		in.changed()
		if err != nil { // readers ask for the pages instead
			kc.cfg.Log.Debug("cannot store written pages in the kernel", "inode", uint64(in.ino), "err", err)
			return
		}
	}
}

// awaitStored waits until no pages are being copied. The caller holds in.mu, which is released meanwhile.
func (in *inode) awaitStored(req vfs.Request) {
	for in.hold.Storing() {
		req.Waits()
		in.wait(context.Background()) // a copy waits only for reads, which end within their time limit
	}
}

// beginChange keeps storePages from copying until endChange.
func (in *inode) beginChange(req vfs.Request) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.kernel.changing++
	in.awaitStored(req)
}

func (in *inode) endChange() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.kernel.changing--
	in.changed()
}

// keepsPages reports whether the kernel has seen a local write, and may discard attribute replies because it
// has the right size and permissions. The caller holds in.mu.
func (in *inode) keepsPages() bool {
	return in.kernel.keeps > 0 && in.kernel.sized && in.kernel.rights == rightsOf(&in.attr)
}
