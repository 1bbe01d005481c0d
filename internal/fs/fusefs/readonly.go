package fusefs

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Fixed is what a Tree has whose files programs cannot change: whatever would change one
// is refused with Why. There are no extended attributes and no locks. It never answers
// ENOSYS, which the kernel would take for the answer of the whole mount.
type Fixed struct{ Why error }

// Forget is of Tree.
func (Fixed) Forget(ids.Inode, uint64) {}

// SetAttr is of Tree.
func (f Fixed) SetAttr(context.Context, Caller, ids.Inode, uint64, SetAttr) (Entry, error) {
	return Entry{}, f.Why
}

// Create is of Tree.
func (f Fixed) Create(context.Context, Caller, ids.Inode, string, uint32, uint32) (Entry, Opened, error) {
	return Entry{}, Opened{}, f.Why
}

// Mknod is of Tree.
func (f Fixed) Mknod(context.Context, Caller, ids.Inode, string, uint32, uint32) (Entry, error) {
	return Entry{}, f.Why
}

// Mkdir is of Tree.
func (f Fixed) Mkdir(context.Context, Caller, ids.Inode, string, uint32) (Entry, error) {
	return Entry{}, f.Why
}

// Symlink is of Tree.
func (f Fixed) Symlink(context.Context, Caller, ids.Inode, string, string) (Entry, error) {
	return Entry{}, f.Why
}

// Link is of Tree.
func (f Fixed) Link(context.Context, Caller, ids.Inode, ids.Inode, string) (Entry, error) {
	return Entry{}, f.Why
}

// Tmpfile is of Tree.
func (f Fixed) Tmpfile(context.Context, Caller, ids.Inode, uint32, uint32) (Entry, Opened, error) {
	return Entry{}, Opened{}, f.Why
}

// Unlink is of Tree.
func (f Fixed) Unlink(context.Context, Caller, ids.Inode, string) error { return f.Why }

// Rmdir is of Tree.
func (f Fixed) Rmdir(context.Context, Caller, ids.Inode, string) error { return f.Why }

// Rename is of Tree.
func (f Fixed) Rename(context.Context, Caller, ids.Inode, string, ids.Inode, string, uint32) error {
	return f.Why
}

// Readlink is of Tree.
func (Fixed) Readlink(context.Context, ids.Inode) (string, error) { return "", errs.Invalid.Err() }

// Flush is of Tree.
func (Fixed) Flush(context.Context, ids.Inode, uint64, uint64) error { return nil }

// Fsync is of Tree.
func (Fixed) Fsync(context.Context, ids.Inode, uint64, bool) error { return nil }

// FsyncDir is of Tree.
func (Fixed) FsyncDir(context.Context, ids.Inode, uint64, bool) error { return nil }

// Fallocate is of Tree.
func (f Fixed) Fallocate(context.Context, Caller, ids.Inode, uint64, uint64, uint64, uint32) error {
	return f.Why
}

// Seek is of Tree.
func (Fixed) Seek(context.Context, ids.Inode, uint64, uint64, uint32) (uint64, error) {
	return 0, errs.Invalid.Err()
}

// StatFS is of Tree.
func (Fixed) StatFS(context.Context, ids.Inode) (StatFS, error) {
	return StatFS{}, errs.NotSupported.Err()
}

// GetXattr is of Tree.
func (Fixed) GetXattr(context.Context, Caller, ids.Inode, string) ([]byte, error) {
	return nil, errs.NoData.Err()
}

// SetXattr is of Tree.
func (f Fixed) SetXattr(context.Context, Caller, ids.Inode, string, []byte, uint32) error {
	return f.Why
}

// ListXattr is of Tree.
func (Fixed) ListXattr(context.Context, Caller, ids.Inode) ([]string, error) {
	return nil, nil
}

// RemoveXattr is of Tree.
func (f Fixed) RemoveXattr(context.Context, Caller, ids.Inode, string) error {
	return f.Why
}

// GetLock is of Tree.
func (Fixed) GetLock(context.Context, ids.Inode, meta.Lock) (meta.Lock, error) {
	return meta.Lock{}, syscall.ENOLCK
}

// SetLock is of Tree.
func (Fixed) SetLock(context.Context, ids.Inode, uint64, meta.Lock, bool) error {
	return syscall.ENOLCK
}

// Replied is of Tree.
func (Fixed) Replied(Op, ids.Inode) {}
