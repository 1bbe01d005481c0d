package sharefs

import (
	"cmp"
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Upload is a new file that has no name until Commit. The volume frees it after Abort, or when the daemon or its
// node dies. It is not safe for concurrent use.
type Upload struct {
	view *View
	dir  ID
	file *inproc.File
	size int64
	err  error // refuses all further calls: a change has failed, or the upload has ended
}

var errUploadEnded = errs.E(errs.Invalid, "", "", "the upload has ended")

// NewUpload starts a file for a directory, from which it inherits a group and an ACL as in Create.
func (v *View) NewUpload(ctx context.Context, dir ID, mode uint32) (*Upload, error) {
	d, err := v.openDir(ctx, dir, meta.MayExec)
	if err == nil {
		err = v.beginChange(dir)
	}
	if err == nil {
		err = v.permits(ctx, d, meta.MayWrite|meta.MayExec)
	}
	if err != nil {
		return nil, err
	}
	file, err := v.creator(d).Tmpfile(ctx, d.ID.Inode, v.who.NewMode(&d.Attr, mode))
	if err != nil {
		return nil, stale(err)
	}
	return &Upload{view: v, dir: d.ID, file: file}, nil
}

// change calls f unless the upload has failed. An error of f fails it, so that Commit cannot publish a part.
func (u *Upload) change(f func() error) error {
	if u.err != nil {
		return u.err
	}
	if u.err = f(); errs.Has(u.err, errs.NotFound) {
		u.err = errs.E(errs.IO, "upload", "", "the node lost its session with the volume, and the upload with it")
	}
	return u.err
}

// Write appends p.
func (u *Upload) Write(ctx context.Context, p []byte) error {
	return u.change(func() error {
		off := u.size
		u.size += int64(len(p))
		return u.file.WriteAt(ctx, p, off)
	})
}

// SetXattr sets an extended attribute, whatever the upload's mode.
func (u *Upload) SetXattr(ctx context.Context, name string, value []byte) error {
	if err := u.view.checkXattrName(name); err != nil {
		return err
	}
	return u.change(func() error { return u.view.files.SetXattr(ctx, u.file.Ino(), name, value, false) })
}

// SetMtime sets the modification time, in nanoseconds since 1970. A later Write changes it again.
func (u *Upload) SetMtime(ctx context.Context, ns int64) error {
	return u.change(func() error { return u.file.SetAttr(ctx, vfs.SetAttr{Mask: meta.SetMtime, Mtime: ns}) })
}

// SetMode sets the permission bits.
func (u *Upload) SetMode(ctx context.Context, mode uint32) error {
	return u.change(func() error { return u.file.SetAttr(ctx, vfs.SetAttr{Mask: meta.SetMode, Mode: mode & 0o777}) })
}

// Stat returns the upload's attributes.
func (u *Upload) Stat(ctx context.Context) (f File, err error) {
	err = u.change(func() error {
		a, err := u.view.files.Stat(ctx, u.file.Ino())
		f = liveFile(a)
		return err
	})
	return f, err
}

// Open opens the file for locking only, so that it can be locked before it has a name. The result outlives Commit.
func (u *Upload) Open(ctx context.Context) (o *OpenFile, err error) {
	err = u.change(func() error {
		file, err := u.view.files.Open(ctx, u.file.Ino(), false)
		if err == nil {
			o = &OpenFile{view: u.view, id: ID{Inode: u.file.Ino()}, tree: u.view.files, file: file}
		}
		return err
	})
	return o, err
}

// Abort discards the upload. After Commit it does nothing.
func (u *Upload) Abort() {
	u.err = errUploadEnded
	u.file.Close()
}

// Commit gives the upload a name in its directory, in place of any file but a directory, and makes it durable. The
// user needs the permissions of a rename.
//
// check may be nil. It gets the file that has the name, or nil, and its error refuses the Commit. If another
// caller changes the name or the file first, on any node, check is called again. After a refusal the upload can be
// committed again; in the end the caller calls Abort.
func (u *Upload) Commit(ctx context.Context, name string, check func(old *File) error) (File, error) {
	return u.CommitIn(ctx, u.dir, name, check)
}

// CommitIn is Commit in another directory of the same volume. The file keeps what it has inherited from the first.
func (u *Upload) CommitIn(ctx context.Context, dir ID, name string, check func(old *File) error) (File, error) {
	if err := u.change(func() error { return u.file.Sync(ctx) }); err != nil {
		return File{}, err
	}
	var f File
	err := retry(ctx, func() (err error) {
		f, err = u.publish(ctx, dir, name, check)
		return err
	})
	if err == nil {
		u.Abort()
	}
	return f, err
}

// publish is one attempt of Commit.
func (u *Upload) publish(ctx context.Context, dir ID, name string, check func(old *File) error) (File, error) {
	v := u.view
	if _, err := u.Stat(ctx); err != nil {
		return File{}, err
	}
	s, err := v.findSlot(ctx, dir, name)
	if err == nil {
		err = v.beginChange(dir)
	}
	if err == nil && s.dir.ID.Inode.Volume() != u.dir.Inode.Volume() {
		err = errCrossVolume
	}
	if err == nil {
		err = v.mayReplace(ctx, s)
	}
	if err != nil {
		return File{}, err
	}
	var old server.Judged
	if s.file != nil {
		if s.file.IsDir() {
			return File{}, errs.IsDir.Err()
		}
		old.Ino = s.file.Ino
		if check != nil {
			old.Ctime = s.file.Ctime
		}
	}
	if check != nil {
		if err := cmp.Or(check(s.file), u.err); err != nil { // check may have changed the upload
			return File{}, err
		}
	}
	a, err := v.fs.service.cfg.Client.Publish(ctx, u.file.Ino(), s.dir.ID.Inode, name, old)
	if errs.Has(err, errs.Exists) || errs.Has(err, errs.NotFound) {
		return File{}, errRaced
	}
	if err != nil {
		u.err = err // the outcome may be unknown, so the upload must not be published again
		return File{}, err
	}
	return liveFile(a), v.files.NameChanged(s.dir.ID.Inode, name, old.Ino)
}
