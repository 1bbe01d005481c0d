package memcluster

import (
	"cmp"
	"context"
	"math"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// readLimit is the most that one request reads.
const readLimit = 128 << 10

// File is an open file of a program of its own, which therefore shares its locks with nobody.
type File struct {
	Ino ids.Inode

	mount   *Mount
	handle  uint64
	flags   uint32
	owner   uint64
	flocked bool
}

// Open is open(2).
func (m *Mount) Open(name string, flags uint32) (*File, error) {
	var f File
	err := m.inParent(name, func(dir ids.Inode, name string) error {
		a, err := m.lookup(dir, name)
		switch {
		case err == nil && flags&syscall.O_EXCL != 0:
			return errs.Exists.Err()
		case err == nil:
			f, err = m.openInode(a.Ino, flags&^syscall.O_CREAT)
		case errs.Has(err, errs.NotFound) && flags&syscall.O_CREAT != 0:
			f, err = m.create(dir, name, flags)
		}
		return err
	})
	if err != nil {
		return nil, syscallError("open", err)
	}
	f.mount, f.flags, f.owner = m, flags, m.requests.Add(1)
	return &f, nil
}

func (m *Mount) openInode(ino ids.Inode, flags uint32) (File, error) {
	return send(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) (File, error) {
		defer t.Replied(vfs.OpOther, ino)
		o, err := t.Open(ctx, req, ino, flags, false)
		return File{Ino: ino, handle: o.Handle}, err
	})
}

func (m *Mount) create(dir ids.Inode, name string, flags uint32) (File, error) {
	return send(m, func(ctx context.Context, t vfs.Tree, req vfs.Request) (f File, err error) {
		e, o, err := t.Create(ctx, req, dir, name, 0o666, flags)
		if err == nil {
			f = File{Ino: e.Attr.Ino, handle: o.Handle}
		}
		t.Replied(vfs.OpOther, f.Ino)
		return f, err
	})
}

// Pread reads up to n bytes, and at most readLimit.
func (f *File) Pread(n int, off int64) ([]byte, error) {
	data, err := send(f.mount, func(ctx context.Context, t vfs.Tree, req vfs.Request) ([]byte, error) {
		defer t.Replied(vfs.OpRead, f.Ino)
		buf := make([]byte, min(n, readLimit))
		n, err := t.Read(ctx, req, f.Ino, f.handle, uint64(off), buf)
		return buf[:n], err
	})
	return data, syscallError("pread", err)
}

// Pwrite writes at an offset, or at the end if the file was opened with O_APPEND.
func (f *File) Pwrite(data []byte, off int64) error {
	return syscallError("write", sendPlain(f.mount, func(ctx context.Context, t vfs.Tree, req vfs.Request) error {
		defer t.Replied(vfs.OpWrite, f.Ino)
		_, err := t.Write(ctx, req, f.Ino, f.handle, uint64(off), data, vfs.WriteInfo{Append: f.flags&syscall.O_APPEND != 0})
		return err
	}))
}

// Sync is fsync(2).
func (f *File) Sync() error {
	return syscallError("fsync", sendPlain(f.mount, func(ctx context.Context, t vfs.Tree, req vfs.Request) error {
		return t.Fsync(ctx, req, f.Ino, f.handle, false)
	}))
}

// Lock sets a lock on the whole file. typ is F_RDLCK, F_WRLCK or F_UNLCK.
func (f *File) Lock(kind meta.LockKind, typ uint32, wait bool) error {
	f.flocked = f.flocked || kind == meta.LockFlock
	return syscallError("lock", sendPlain(f.mount, func(ctx context.Context, t vfs.Tree, req vfs.Request) error {
		return t.SetLock(ctx, req, f.Ino, f.handle, meta.Lock{Kind: kind, Owner: f.owner, End: math.MaxInt64, Type: typ}, wait)
	}))
}

// Close is close(2).
func (f *File) Close() error {
	flushed := sendPlain(f.mount, func(ctx context.Context, t vfs.Tree, req vfs.Request) error {
		return t.Flush(ctx, req, f.Ino, f.handle, f.owner)
	})
	released := sendPlain(f.mount, func(_ context.Context, t vfs.Tree, _ vfs.Request) error {
		t.Release(f.Ino, f.handle, f.owner, f.flocked)
		return nil
	})
	return syscallError("close", cmp.Or(flushed, released))
}
