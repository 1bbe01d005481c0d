package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// A bypass is a direct write of [from, to) under which the kernel may have an older page. A mapping's page comes back
// whole, so the written range is ignored in write-backs until the older page is gone.
type bypass struct {
	in       *inode
	from, to uint64
}

// The next process must ignore the same ranges. Each is saved in these words of a slot of the kind slotInode without
// lookups.
const (
	bypassFrom = iota + 6
	bypassTo
)

// isBypass reports whether a slot of the kind slotInode holds a range of a bypass.
func isBypass(s *fusefs.Slot) bool { return s[bypassTo].Load() != 0 }

// saveBypasses follows each change of the ranges that a file's write-backs ignore. The caller holds in.mu.
func (in *inode) saveBypasses(memory *fusefs.Memory) {
	old := in.kernel.bypassed
	in.kernel.bypassed = nil
	for from, to := range in.hold.Pages.Stale() {
		in.kernel.bypassed = append(in.kernel.bypassed, memory.Take(slotInode, uint64(in.ino), 0, 0, 0, 0, from, to))
	}
	for _, s := range old {
		memory.Free(s)
	}
}

// beginBypass starts to ignore [from, to) in a file's write-backs. The caller holds in.mu.
func (kc *kernelCache) beginBypass(in *inode, from, to uint64) *bypass {
	in.hold.Pages.WritePast(from, to)
	in.saveBypasses(kc.cfg.Memory)
	return &bypass{in, from, to}
}

// restoreBypass adopts a range that the previous process has saved.
func (kc *kernelCache) restoreBypass(s *fusefs.Slot) *bypass {
	b := &bypass{kc.inodes.get(ids.Inode(s[inodeNumber].Load())), s[bypassFrom].Load(), s[bypassTo].Load()}
	b.in.hold.Pages.WritePast(b.from, b.to)
	b.in.kernel.bypassed = append(b.in.kernel.bypassed, s)
	return b
}

// endBypass invalidates the older page, and waits until it cannot come back any more. The caller is not admitted.
func (kc *kernelCache) endBypass(ctx context.Context, b *bypass) error {
	err := kc.invalidate(b.in, int64(b.from), int64(b.to-b.from))
	if err == nil {
		err = kc.awaitWriteBacks(context.WithoutCancel(ctx), b.in) // like the invalidation, this must not be cut short
	}
	b.in.mu.Lock()
	defer b.in.mu.Unlock()
	b.in.hold.Pages.WrittenPast(b.from, b.to)
	b.in.saveBypasses(kc.cfg.Memory)
	return err
}

// endInheritedBypass is endBypass for a bypass of the previous process.
func (kc *kernelCache) endInheritedBypass(b *bypass) {
	if err := kc.endBypass(context.Background(), b); err != nil {
		kc.cfg.Log.Error("cannot invalidate the page cache after a direct write", "inode", uint64(b.in.ino), "err", err)
	}
}

// invalidateBypassed invalidates the pages under a direct write, if the kernel does not do so or a stale one may undo
// the write; b is nil unless it may. No kernel invalidates after a write that fails late. The caller is admitted and
// has not replied yet.
func (kc *kernelCache) invalidateBypassed(ctx context.Context, in *inode, off uint64, n int, b *bypass) {
	if k := kc.mount.Load(); b == nil && (k == nil || !(*k).StalePages()) {
		return
	}
	in.done() // a read at the gate may hold the page lock, and the gate opens only after this admission
	var err error
	if b != nil {
		err = kc.endBypass(ctx, b)
	} else {
		err = kc.invalidate(in, int64(off), int64(n))
	}
	if err != nil {
		kc.cfg.Log.Error("cannot invalidate the page cache after a direct write", "inode", uint64(in.ino), "err", err)
	}
	in.mu.Lock()
	in.hold.Readmit() // until the reply is sent
	in.mu.Unlock()
}
