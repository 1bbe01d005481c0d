package client

import (
	"context"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// When a name is removed, the kernel decrements its cached link count, and it refuses to link a file whose count
// is zero. Another node may have added links that the kernel does not know of.

// recount runs between the removal of a name and the reply. It tells the kernel one link more than the file has.
func (kc *kernelCache) recount(ctx context.Context, req vfs.Request, in *inode) {
	k := kc.mount.Load()
	if in == nil || k == nil || req.InProcess {
		return
	}
	in.mu.Lock()
	ask := in.kernel.lookups > 0 && !in.isDir()
	if ask {
		in.kernel.uncounted++
	}
	in.mu.Unlock()
	if !ask {
		return
	}
	req.AfterReply(func() {
		in.mu.Lock()
		in.kernel.uncounted--
		in.mu.Unlock()
	})
	if _, err := (*k).Refresh(ctx, in.ino); err != nil {
		kc.cfg.Log.Debug("the kernel may have a stale link count", "inode", uint64(in.ino), "err", err)
	}
}

// recountLocal is recount for a local removal.
func (kc *kernelCache) recountLocal(ctx context.Context, req vfs.Request, op *meta.Op) {
	if op.Unnames() == 0 {
		return
	}
	in := kc.inodes.get(op.Unnames())
	in.mu.Lock()
	left, unsure := in.attr.Nlink, in.kernel.linked
	in.mu.Unlock()
	if unsure && left > 0 {
		kc.recount(ctx, req, in)
	}
}

// recountRemote is recount for a removal by the leader.
func (kc *kernelCache) recountRemote(ctx context.Context, req vfs.Request, op *meta.Op, r *meta.Result) {
	for _, a := range r.Attrs {
		moved := op.Kind == meta.OpRename && (a.Ino == r.Ino || op.Flags&meta.RenameExchange != 0)
		if !moved && a.Nlink > 0 {
			kc.recount(ctx, req, kc.inodes.awake(a.Ino))
		}
	}
}

// addUncounted adds the links that the kernel is about to subtract to the reply that recount has caused.
func (kc *kernelCache) addUncounted(e *vfs.Entry) {
	in := kc.inodes.get(e.Attr.Ino)
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.kernel.uncounted > 0 {
		e.Attr.Nlink, e.Until = e.Attr.Nlink+in.kernel.uncounted, 0
	}
}
