package sharefs

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// OpenFile is an open regular file. Like a descriptor, it stays usable when the file loses its permissions or its
// names. If its writes or locks are lost with a session, all later calls fail with class IO. It is safe for
// concurrent use.
type OpenFile struct {
	view        *View
	id          ID
	read, write bool
	tree        *inproc.Tree // of file
	file        *inproc.File
	locks       heldLocks
}

// Open opens a regular file. Permissions are checked only now.
func (v *View) Open(ctx context.Context, id ID, read, write bool) (*OpenFile, error) {
	return v.open(ctx, id, read, write, false)
}

// OpenAsOwner is Open with the exceptions that NFS needs. The file's owner is never refused, so that a client can
// write a file that it has created read-only, and open its files again on the next server. Execute permission
// suffices for reading, because a client reads the programs that it runs.
func (v *View) OpenAsOwner(ctx context.Context, id ID, read, write bool) (*OpenFile, error) {
	return v.open(ctx, id, read, write, true)
}

func (v *View) open(ctx context.Context, id ID, read, write, asOwner bool) (*OpenFile, error) {
	f, err := v.Stat(ctx, id)
	if err == nil {
		err = needRegular(f)
	}
	var want uint32
	if read {
		want |= meta.MayRead
	}
	if write && err == nil {
		want, err = want|meta.MayWrite, v.beginChange(id)
	}
	if err == nil && !(asOwner && v.who.Owns(&f.Attr)) {
		err = v.permits(ctx, f, want)
	}
	if err == errDenied && asOwner && !write {
		err = v.permits(ctx, f, meta.MayExec)
	}
	if err != nil {
		return nil, err
	}
	t, ino, err := v.tree(id)
	if err != nil {
		return nil, err
	}
	file, err := t.Open(ctx, ino, write)
	if err != nil {
		return nil, stale(err)
	}
	return &OpenFile{view: v, id: id, read: read, write: write, tree: t, file: file}, nil
}

func errNotOpenFor(what string) error {
	return errs.E(errs.Permission, "", "", "%w: the file is not open for %s", syscall.EACCES, what)
}

// ReadAt fills p from off. It returns fewer bytes only at the end of the file, which is not an error.
func (o *OpenFile) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	if !o.read {
		return 0, errNotOpenFor("reading")
	}
	if err := o.view.fs.allows(o.id); err != nil {
		return 0, err
	}
	n, err := o.file.ReadAt(ctx, p, off)
	return n, stale(err)
}

// WriteAt writes all of p at off. The data is pending until Sync.
func (o *OpenFile) WriteAt(ctx context.Context, p []byte, off int64) error {
	if !o.write {
		return errNotOpenFor("writing")
	}
	return stale(o.file.WriteAt(ctx, p, off))
}

// Truncate sets the file's size.
func (o *OpenFile) Truncate(ctx context.Context, size int64) error {
	if !o.write {
		return errNotOpenFor("writing")
	}
	if size < 0 {
		return errs.E(errs.Invalid, "", "", "invalid size %d", size)
	}
	s := vfs.SetAttr{Mask: meta.SetSize, Size: uint64(size)}
	if !o.view.isRoot() {
		s.Mask |= meta.KillPriv
	}
	return stale(o.file.SetAttr(ctx, s))
}

// Fallocate is fallocate(2). The change may be pending until Sync.
func (o *OpenFile) Fallocate(ctx context.Context, mode uint32, off, length int64) error {
	if !o.write {
		return errNotOpenFor("writing")
	}
	return stale(o.file.Fallocate(ctx, mode, off, length))
}

// Find is lseek(2) with SEEK_DATA or SEEK_HOLE. It fails with ENXIO if there is no such place.
func (o *OpenFile) Find(ctx context.Context, off int64, whence uint32) (int64, error) {
	at, err := o.file.Find(ctx, off, whence)
	return at, stale(err)
}

// Stat returns the file's attributes. A removed file has no links.
func (o *OpenFile) Stat(ctx context.Context) (File, error) {
	a, err := o.tree.Stat(ctx, o.file.Ino())
	if err != nil {
		return File{}, stale(err)
	}
	return fileBeside(o.id, a), nil
}

// Sync makes the file's pending changes durable. It fails if any were lost since the file was opened for writing.
func (o *OpenFile) Sync(ctx context.Context) error { return stale(o.file.Sync(ctx)) }

// Close releases the file and the locks that were taken through it. It does not sync.
func (o *OpenFile) Close() {
	o.releaseLocks()
	o.file.Close()
}

// CloseTransient is Close for a file that was opened for one request. Watchers are not told that it is complete.
func (o *OpenFile) CloseTransient() {
	o.releaseLocks()
	o.file.CloseTransient()
}
