package inproc

import (
	"cmp"
	"context"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// File is an open regular file. It keeps its content when it loses its last name. If changes made through it are
// lost with a session, all later calls fail. It is safe for concurrent use.
type File struct {
	tree   *Tree
	ino    ids.Inode
	handle uint64
	closed atomic.Bool
}

// Open opens a regular file. Every File can be read.
func (t *Tree) Open(ctx context.Context, ino ids.Inode, write bool) (*File, error) {
	var flags uint32 = syscall.O_RDONLY
	if write {
		flags = syscall.O_WRONLY // O_RDWR would tell the backend that writes pass through the kernel's pages
	}
	o, err := t.backend.Open(ctx, t.caller, ino, flags, false)
	t.backend.Replied(vfs.OpOther, ino)
	if err != nil {
		return nil, err
	}
	return &File{tree: t, ino: ino, handle: o.Handle}, nil
}

// Tmpfile creates a file without a name, which inherits from dir as in Add, and opens it for writing.
func (t *Tree) Tmpfile(ctx context.Context, dir ids.Inode, mode uint32) (*File, error) {
	e, o, err := t.backend.Tmpfile(ctx, t.caller, dir, mode, syscall.O_WRONLY)
	if _, err := t.finish(e, err); err != nil {
		return nil, err
	}
	return &File{tree: t, ino: e.Attr.Ino, handle: o.Handle}, nil
}

// Ino returns the file's inode.
func (f *File) Ino() ids.Inode { return f.ino }

// Handle returns the file's handle in the vfs.Tree.
func (f *File) Handle() uint64 { return f.handle }

// check refuses a closed file, whose handle the backend would take for none, and a negative offset.
func (f *File) check(off int64) error {
	switch {
	case f.closed.Load():
		return errs.E(errs.Invalid, "", "", "the file is closed")
	case off < 0:
		return errs.E(errs.Invalid, "", "", "invalid offset %d", off)
	}
	return nil
}

// ReadAt fills p from off. It returns fewer bytes only at the end of the file, which is not an error.
func (f *File) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	if err := f.check(off); err != nil || off >= meta.MaxFile {
		return 0, err
	}
	return f.tree.read(ctx, f.ino, f.handle, p, off)
}

// WriteAt writes all of p at off. It clears the set-ID bits unless the caller is root.
func (f *File) WriteAt(ctx context.Context, p []byte, off int64) error {
	if err := f.check(off); err != nil || len(p) == 0 {
		return err
	}
	if off > meta.MaxFile-int64(len(p)) {
		return errs.E(errs.TooLarge, "write", "", "a file has at most %d bytes", int64(meta.MaxFile))
	}
	err := f.write(ctx, p, off, vfs.WriteInfo{KillPriv: f.tree.caller.Uid != 0})
	return cmp.Or(err, f.tree.forget(f.ino, off, int64(len(p)))) // a failed write may be partly applied
}

func (f *File) write(ctx context.Context, p []byte, off int64, w vfs.WriteInfo) (err error) {
	t := f.tree
	for n := 0; n < len(p) && err == nil; n += atOnce {
		_, err = t.backend.Write(ctx, t.caller, f.ino, f.handle, uint64(off)+uint64(n), p[n:min(n+atOnce, len(p))], w)
		t.backend.Replied(vfs.OpWrite, f.ino)
	}
	return err
}

// Fallocate is fallocate(2).
func (f *File) Fallocate(ctx context.Context, mode uint32, off, length int64) error {
	t := f.tree
	if err := f.check(min(off, length)); err != nil {
		return err
	}
	if err := t.collectPages(ctx, f.ino, off, length); err != nil { // a mapping's dirty pages would fill the hole later
		return err
	}
	err := t.backend.Fallocate(ctx, t.caller, f.ino, f.handle, uint64(off), uint64(length), mode)
	return cmp.Or(err, t.forget(f.ino, off, length))
}

// Find is lseek(2) with SEEK_DATA or SEEK_HOLE.
func (f *File) Find(ctx context.Context, off int64, whence uint32) (int64, error) {
	if err := f.check(off); err != nil {
		return 0, err
	}
	at, err := f.tree.backend.Seek(ctx, f.tree.caller, f.ino, f.handle, uint64(off), whence)
	return int64(at), err
}

// SetAttr changes attributes.
func (f *File) SetAttr(ctx context.Context, s vfs.SetAttr) error {
	if err := f.check(0); err != nil {
		return err
	}
	return f.tree.setAttr(ctx, f.ino, f.handle, s)
}

// Sync makes the node's pending changes durable.
func (f *File) Sync(ctx context.Context) error {
	err := f.tree.backend.Fsync(ctx, f.tree.caller, f.ino, f.handle, false)
	return cmp.Or(err, f.check(0)) // afterwards, because only an open handle reports its losses
}

// Close releases the handle. Further calls of Close do nothing.
func (f *File) Close() { f.release(0) }

// CloseTransient is Close without telling watchers that the file is complete.
func (f *File) CloseTransient() { f.release(change.Transient) }

func (f *File) release(owner uint64) {
	if !f.closed.Swap(true) {
		f.tree.backend.Release(f.ino, f.handle, owner, false)
	}
}
