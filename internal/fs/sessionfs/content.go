package sessionfs

import (
	"context"
	"errors"
	"io"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// withCopy calls f with an open view's copy. It holds the lock of the draft, which is nil for a finished version.
func (t *Tree) withCopy(id ids.Inode, f func(c *copies.Copy, d *draft) error) error {
	_, v := t.resolve(id)
	c, d := t.binding(v)
	if c == nil {
		return errCopyGone
	}
	if d != nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		if c = d.copy; !d.over {
			return f(c, d)
		}
	}
	return f(c, nil)
}

var errCopyGone = errs.E(errs.IO, "", "", "the local copy of an open file was removed while the daemon restarted")

// Read reads the view's copy. Handles with passthrough never get here.
func (t *Tree) Read(ctx context.Context, req vfs.Request, id ids.Inode, fh, off uint64, buf []byte) (n int, err error) {
	if !isView(id) {
		return t.Tree.Read(ctx, req, id, fh, off, buf)
	}
	err = t.withCopy(id, func(c *copies.Copy, _ *draft) (err error) {
		if n, err = c.File.ReadAt(buf, int64(off)); err == io.EOF {
			return nil
		}
		return err
	})
	return n, err
}

// Write changes the draft. The kernel knows its size, so the offset is right for appends too, and a write that is
// repeated after a restart is harmless.
func (t *Tree) Write(ctx context.Context, req vfs.Request, id ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (n int, err error) {
	if !isView(id) {
		return t.Tree.Write(ctx, req, id, fh, off, data, w)
	}
	err = t.withCopy(id, func(c *copies.Copy, d *draft) (err error) {
		if d == nil {
			return syscall.EBADF
		}
		end := off + uint64(len(data))
		if err = t.makeRoom(ctx, d, end, uint64(len(data)), w.FromCache); err == nil {
			err = t.modify(req, d, fh, off, end, w.Append)
		}
		if err == nil {
			if n, err = t.store.WriteAt(c, data, off); err == nil {
				d.size.Store(max(d.size.Load(), end))
				return nil
			}
			err = errors.Join(err, c.File.Truncate(int64(d.size.Load())))
		}
		d.slot[draftFlags].Or(flagIncomplete)
		return err
	})
	return n, err
}

// Fallocate grows the draft, or makes a hole in it.
func (t *Tree) Fallocate(ctx context.Context, req vfs.Request, id ids.Inode, fh, off, length uint64, mode uint32) error {
	const keep, punch, zero = unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE
	if !isView(id) {
		return t.Tree.Fallocate(ctx, req, id, fh, off, length, mode)
	}
	if mode&^(keep|punch|zero) != 0 {
		return errs.NotSupported.Err()
	}
	return t.withCopy(id, func(c *copies.Copy, d *draft) (err error) {
		if d == nil {
			return syscall.EBADF
		}
		end, size := off+length, d.size.Load()
		if mode&(punch|zero) == 0 {
			err = t.makeRoom(ctx, d, end, length, false)
		} else if err = checkSize(size); err == nil && off < size {
			if err = t.modify(req, d, fh, off, min(end, size), false); err == nil {
				err = unix.Fallocate(int(c.File.Fd()), punch|keep, int64(off), int64(length))
			}
		}
		if err == nil && mode&keep == 0 && end > size {
			err = t.resize(req, d, fh, end)
		}
		return err
	})
}

// Seek finds data or a hole in the view's copy.
func (t *Tree) Seek(ctx context.Context, req vfs.Request, id ids.Inode, fh, off uint64, whence uint32) (uint64, error) {
	_, v := t.resolve(id)
	if v == nil {
		return t.Tree.Seek(ctx, req, id, fh, off, whence)
	}
	if _, d := t.binding(v); d != nil {
		if err := t.collectPages(req, d); err != nil {
			return 0, err
		}
	}
	var found int64
	err := t.withCopy(id, func(c *copies.Copy, _ *draft) (err error) {
		found, err = unix.Seek(int(c.File.Fd()), int64(off), int(whence))
		return err
	})
	return uint64(found), err
}
