package inproc

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// atOnce is how many bytes are read or written in one call: no more than the kernel asks for.
const atOnce = ids.MaxBlock

// regular refuses what has no content, as the kernel does before it asks the file system.
func (t *Tree) regular(ctx context.Context, ino ids.Inode, off int64) error {
	a, err := t.Stat(ctx, ino)
	switch kind := a.Mode & syscall.S_IFMT; {
	case err != nil:
		return err
	case kind == syscall.S_IFDIR:
		return errs.IsDir.Err()
	case kind != syscall.S_IFREG:
		return errs.E(errs.Invalid, "", "", "inode %d is not a regular file", ino)
	case off < 0:
		return errs.E(errs.Invalid, "", "", "invalid offset %d", off)
	}
	return nil
}

// ReadAt fills p from off on; with fewer bytes only at the file's end, which is no error. The file may be a
// removed one that is open on this node.
func (t *Tree) ReadAt(ctx context.Context, ino ids.Inode, p []byte, off int64) (n int, err error) {
	if err := t.regular(ctx, ino, off); err != nil {
		return 0, err
	}
	return t.read(ctx, ino, 0, p, off)
}

func (t *Tree) read(ctx context.Context, ino ids.Inode, handle uint64, p []byte, off int64) (n int, err error) {
	for n < len(p) {
		part := p[n:min(n+atOnce, len(p))]
		got, err := t.backend.Read(ctx, t.caller, ino, handle, uint64(off)+uint64(n), part)
		t.backend.Replied(vfs.OpRead, ino)
		if n += got; err != nil || got < len(part) {
			return n, err
		}
	}
	return n, nil
}

// WriteAt writes all of p at off.
func (t *Tree) WriteAt(ctx context.Context, ino ids.Inode, p []byte, off int64) error {
	if err := t.write(ctx, ino, p, off, false); err != nil || len(p) == 0 {
		return err
	}
	return t.forget(ino, off, int64(len(p)))
}

// Append writes p at the file's end, in one piece whoever else appends. It has ids.MaxBlock bytes at most.
func (t *Tree) Append(ctx context.Context, ino ids.Inode, p []byte) error {
	if len(p) > atOnce {
		return errs.E(errs.TooLarge, "append", "", "%d bytes, limit %d", len(p), atOnce)
	}
	if err := t.write(ctx, ino, p, 0, true); err != nil {
		return err
	}
	return t.forget(ino, noPages, 0) // package client has emptied the page with the end
}

func (t *Tree) write(ctx context.Context, ino ids.Inode, p []byte, off int64, atEnd bool) error {
	if err := t.regular(ctx, ino, off); err != nil {
		return err
	}
	f, err := t.Open(ctx, ino, true)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.write(ctx, p, off, vfs.WriteInfo{Append: atEnd})
}

// Sync makes the node's pending changes durable. It fails, once, if changes to the inode were lost.
func (t *Tree) Sync(ctx context.Context, ino ids.Inode) error {
	return t.backend.Fsync(ctx, t.caller, ino, 0, false)
}

// Flush has the kernel hand over what programs on this node have changed in shared mappings of the file.
func (t *Tree) Flush(ctx context.Context, ino ids.Inode) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return t.collectPages(ctx, ino, 0, 0)
}
