package txfs

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// listPage is how many directory entries are read at a time.
const listPage = 128

// Lookup resolves a name, and crosses into mounted volumes.
func (v *View) Lookup(_ context.Context, _ vfs.Request, dir ids.Inode, name string) (e vfs.Entry, err error) {
	err = v.do(dir, func(vol *volume) error {
		a, err := vol.lookup(dir, name)
		if err == nil && a.Volume != 0 {
			a, err = v.cross(a)
		}
		if e = v.entry(a); err == nil && a.Ino == 0 {
			return errs.NotFound.Err()
		}
		return err
	})
	return e, err
}

// cross returns the root on a mount entry, or the empty entry of a deleted volume.
func (v *View) cross(entry meta.Attr) (meta.Attr, error) {
	vol, err := v.volume(entry.Volume)
	if errs.Has(err, errs.NotFound) {
		return entry, nil
	} else if err != nil {
		return entry, v.fatal(err)
	}
	if m, err := vol.base.Mirror(); err != nil {
		return entry, v.fatal(err)
	} else if m.Writer != 0 { // its live files may be half updated
		return entry, errs.Unauthorized.Err()
	}
	vol.entry = entry.Ino
	return vol.draft.GetAttr(vol.id.Root())
}

func (v *View) create(req vfs.Request, op meta.Op) (e vfs.Entry, err error) {
	err = v.do(op.Parent, func(vol *volume) (err error) { e, err = vol.create(req, op); return err })
	return e, err
}

func (v *View) createOpen(req vfs.Request, op meta.Op, flags uint32) (e vfs.Entry, o vfs.Opened, err error) {
	err = v.do(op.Parent, func(vol *volume) (err error) {
		if e, err = vol.create(req, op); err == nil {
			o = v.open(flags)
		}
		return err
	})
	return e, o, err
}

// Create creates and opens a file. The kernel knows all names, so it never asks for one that exists.
func (v *View) Create(_ context.Context, req vfs.Request, dir ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	return v.createOpen(req, meta.Op{Parent: dir, Name: name, Mode: syscall.S_IFREG | mode}, flags)
}

// Tmpfile creates and opens a file without a name.
func (v *View) Tmpfile(_ context.Context, req vfs.Request, dir ids.Inode, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	return v.createOpen(req, meta.Op{Parent: dir, Mode: syscall.S_IFREG | mode, Flags: meta.CreateTmpfile}, flags)
}

// Mknod creates a regular or special file.
func (v *View) Mknod(_ context.Context, req vfs.Request, dir ids.Inode, name string, mode, rdev uint32) (vfs.Entry, error) {
	return v.create(req, meta.Op{Parent: dir, Name: name, Mode: mode, Rdev: rdev})
}

// Mkdir creates a directory.
func (v *View) Mkdir(_ context.Context, req vfs.Request, dir ids.Inode, name string, mode uint32) (vfs.Entry, error) {
	return v.create(req, meta.Op{Parent: dir, Name: name, Mode: syscall.S_IFDIR | mode})
}

// Symlink creates a symbolic link.
func (v *View) Symlink(_ context.Context, req vfs.Request, dir ids.Inode, name, target string) (vfs.Entry, error) {
	return v.create(req, meta.Op{Parent: dir, Name: name, Mode: syscall.S_IFLNK, Target: target})
}

// Readlink returns a symbolic link's target.
func (v *View) Readlink(_ context.Context, _ vfs.Request, ino ids.Inode) (target string, err error) {
	err = v.do(ino, func(vol *volume) (err error) { target, err = vol.draft.Readlink(ino); return err })
	return target, err
}

// Link gives a file another name.
func (v *View) Link(_ context.Context, _ vfs.Request, ino, dir ids.Inode, name string) (e vfs.Entry, err error) {
	if ino.Volume() != dir.Volume() {
		return e, errs.CrossVolume.Err()
	}
	err = v.do(dir, func(vol *volume) error {
		a, err := vol.lookup(dir, name)
		if err == nil {
			a, err = vol.apply(meta.Op{Kind: meta.OpLink, Ino: ino, Parent: dir, Name: name})
		}
		e = v.entry(a)
		return err
	})
	return e, err
}

// victim resolves a name that is about to be removed. That depends on whether a directory is empty.
func (vol *volume) victim(dir ids.Inode, name string) (ids.Inode, error) {
	a, err := vol.lookup(dir, name)
	if err == nil && a.Ino != 0 {
		vol.depend(a.Ino, read)
	}
	return a.Ino, err
}

func (v *View) remove(kind meta.OpKind, dir ids.Inode, name string) error {
	return v.do(dir, func(vol *volume) error {
		ino, err := vol.victim(dir, name)
		if err == nil {
			_, err = vol.apply(meta.Op{Kind: kind, Ino: ino, Parent: dir, Name: name})
		}
		return err
	})
}

// Unlink removes a name that is not a directory.
func (v *View) Unlink(_ context.Context, _ vfs.Request, dir ids.Inode, name string) error {
	return v.remove(meta.OpUnlink, dir, name)
}

// Rmdir removes an empty directory.
func (v *View) Rmdir(_ context.Context, _ vfs.Request, dir ids.Inode, name string) error {
	return v.remove(meta.OpRmdir, dir, name)
}

// Rename moves or exchanges names. A commit cannot make whiteouts.
func (v *View) Rename(_ context.Context, _ vfs.Request, dir ids.Inode, name string, toDir ids.Inode, toName string, flags uint32) error {
	switch {
	case dir.Volume() != toDir.Volume():
		return errs.CrossVolume.Err()
	case flags&meta.RenameWhiteout != 0:
		return errs.Invalid.Err()
	}
	return v.do(dir, func(vol *volume) error {
		a, err := vol.lookup(dir, name)
		if err != nil {
			return err
		}
		old, err := vol.victim(toDir, toName)
		if err == nil {
			_, err = vol.apply(meta.Op{Kind: meta.OpRename, Ino: a.Ino, Parent: dir, Name: name, ToIno: old, ToParent: toDir, ToName: toName, Flags: flags})
		}
		return err
	})
}

// OpenDir opens a directory. Only listing it adds its names to the read set.
func (v *View) OpenDir(_ context.Context, _ vfs.Request, dir ids.Inode, _ uint32) (o vfs.Opened, err error) {
	err = v.do(dir, func(*volume) error { o = v.open(syscall.O_RDONLY); return nil })
	return o, err
}

// ReadDir lists a directory. It gives no attributes, which would put every file into the read set.
func (v *View) ReadDir(_ context.Context, _ vfs.Request, dir ids.Inode, fh, cookie uint64, _ bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	return v.do(dir, func(vol *volume) error {
		h, after := v.handles[fh], ""
		if h == nil || cookie > uint64(len(h.listed)) {
			return errs.Invalid.Err()
		}
		if vol.depend(dir, read); cookie > 0 {
			after = h.listed[cookie-1]
		}
		for {
			page, err := vol.draft.ReadDir(dir, after, listPage)
			for _, d := range page {
				if cookie >= uint64(len(h.listed)) || h.listed[cookie] != d.Name {
					cookie, h.listed = uint64(len(h.listed)), append(h.listed, d.Name)
					v.charge(h, recordCost/4+len(d.Name))
				}
				if cookie, after = cookie+1, d.Name; !emit(d, cookie, nil) {
					return nil
				}
			}
			if len(page) < listPage {
				return err
			}
		}
	})
}

// FsyncDir is Fsync.
func (v *View) FsyncDir(ctx context.Context, req vfs.Request, dir ids.Inode, fh uint64, dataOnly bool) error {
	return v.Fsync(ctx, req, dir, fh, dataOnly)
}

// ReleaseDir ends a directory's handle.
func (v *View) ReleaseDir(dir ids.Inode, fh uint64) { v.Release(dir, fh, 0, false) }
