package client

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// After an unlink, rmdir or rename, the kernel treats the inode that it had looked up as the one that has lost the
// name. If another node has moved that inode away since the lookup, this presumption is wrong. The kernel then
// refuses links to the file, and everything in the directory for as long as a program holds it.
//
// A file's link count can be corrected. A directory's state cannot, so that operation fails with ESTALE, and the
// kernel repeats it from the lookup. Files do not use ESTALE, because the kernel repeats a call only once.

// presumedAt returns the inode that the kernel expects under a name, or nil. cached is what the name led to when
// the request arrived, and counts if the kernel has used its own cache instead of a lookup.
func (ns *namespace) presumedAt(req vfs.Request, d *inode, name string, cached *inode) *inode {
	ino, known := judgedBy(req, d, name)
	switch {
	case req.InProcess || known && ino == 0:
		return nil
	case known:
		return ns.inodes.get(ino)
	}
	return cached
}

// guardPresumedDir makes the leader refuse the operation if its names no longer lead to the inodes in expected,
// provided that the presumed inode is a directory.
func (m *effects) guardPresumedDir(presumed *inode, expected server.Judged) {
	presumed.mu.Lock()
	defer presumed.mu.Unlock()
	if m.judged == nil && presumed.isDir() {
		m.judged, m.guarded = &expected, presumed
	}
}

// isDeleted reports whether an inode is known to have no name.
func (ns *namespace) isDeleted(ctx context.Context, in *inode) bool {
	var links uint32
	once, err := ns.leases.ensure(ctx, in, need{mode: server.Read, once: true}, func() { links = in.attr.Nlink })
	if once != nil {
		links = once.Nlink
	}
	return err == nil && links == 0 || errs.Has(err, errs.NotFound)
}

// recountPresumed tells the kernel one link more than the presumed file has, unless the leader's result shows that
// this file has indeed lost the name.
func (kc *kernelCache) recountPresumed(ctx context.Context, req vfs.Request, presumed *inode, op *meta.Op, r *meta.Result) {
	if presumed == nil || slices.Contains(r.Gone, presumed.ino) {
		return
	}
	if moved := op.Kind == meta.OpRename && r.Ino == presumed.ino; moved || r.AttrOf(presumed.ino) == nil {
		kc.recount(ctx, req, presumed)
	}
}
