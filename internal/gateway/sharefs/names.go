package sharefs

import (
	"context"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// maxRaces is how often an operation starts again because another caller changed a name after it was checked.
// Each repetition means that somebody else has made progress.
const maxRaces = 1000

// errRaced makes retry start again.
var errRaced = errs.E(errs.Busy, "", "", "other clients keep changing this name")

// retry calls attempt until it does not lose a race.
func retry(ctx context.Context, attempt func() error) error {
	for races := 1; ; races++ {
		if err := attempt(); err != errRaced || races == maxRaces || ctx.Err() != nil {
			return err
		}
	}
}

// slot is a name in a directory that the user may search.
type slot struct {
	dir  File
	name string
	file *File // nil if the name is absent
}

func (v *View) findSlot(ctx context.Context, dir ID, name string) (slot, error) {
	d, err := v.openDir(ctx, dir, meta.MayExec)
	if err != nil {
		return slot{}, err
	}
	f, err := v.child(ctx, d.ID, name)
	if errs.Has(err, errs.NotFound) {
		return slot{dir: d, name: name}, nil
	}
	return slot{d, name, &f}, err
}

func (s slot) binding() vfs.Binding {
	b := vfs.Binding{Dir: s.dir.ID.Inode, Name: s.name}
	if s.file != nil {
		b.Ino = s.file.ID.Inode
	}
	return b
}

// mayFill checks that the user may create the slot's name.
func (v *View) mayFill(ctx context.Context, s slot) error {
	if s.file != nil {
		return errs.Exists.Err()
	}
	if err := v.beginChange(s.dir.ID); err != nil {
		return err
	}
	return v.mayCreate(ctx, s.dir, s.name)
}

// mayClear checks that the user may take the slot's name from its file.
func (v *View) mayClear(ctx context.Context, s slot) error {
	switch {
	case s.file == nil:
		return errs.NotFound.Err()
	case s.file.ID.Snapshot != 0:
		return errReadOnly
	}
	return v.MayDelete(ctx, s.dir, *s.file)
}

// mayReplace checks that the user may create the slot's name, or give it to another file.
func (v *View) mayReplace(ctx context.Context, s slot) error {
	if s.file == nil {
		return v.mayCreate(ctx, s.dir, s.name)
	}
	return v.mayClear(ctx, s)
}

// fill creates an inode of a type, with the given permission bits.
func (v *View) fill(ctx context.Context, s slot, kind, mode uint32, target string) (File, error) {
	if err := v.mayFill(ctx, s); err != nil {
		return File{}, err
	}
	a, err := v.creator(s.dir).Add(ctx, s.dir.ID.Inode, s.name, kind|v.who.NewMode(&s.dir.Attr, mode), target)
	return liveFile(a), stale(err)
}

func (v *View) add(ctx context.Context, dir ID, name string, kind, mode uint32, target string) (File, error) {
	s, err := v.findSlot(ctx, dir, name)
	if err != nil {
		return File{}, err
	}
	return v.fill(ctx, s, kind, mode, target)
}

// Create creates a regular file. Unless exclusive is set, it returns an existing file of any type but directory,
// whose permissions Open checks.
func (v *View) Create(ctx context.Context, dir ID, name string, mode uint32, exclusive bool) (f File, created bool, err error) {
	err = retry(ctx, func() error {
		s, err := v.findSlot(ctx, dir, name)
		switch {
		case err != nil:
			return err
		case s.file != nil && !exclusive && s.file.IsDir():
			return errs.IsDir.Err()
		case s.file != nil && !exclusive:
			f = *s.file
			return nil
		}
		f, err = v.fill(ctx, s, syscall.S_IFREG, mode, "")
		if created = err == nil; errs.Has(err, errs.Exists) && !exclusive {
			return errRaced
		}
		return err
	})
	return f, created, err
}

// Mkdir creates a directory. As in the kernel, set-group-ID comes from the parent and not from mode.
func (v *View) Mkdir(ctx context.Context, dir ID, name string, mode uint32) (File, error) {
	return v.add(ctx, dir, name, syscall.S_IFDIR, mode&(syscall.S_ISVTX|0o777), "")
}

// Symlink creates a symbolic link. The target is not interpreted.
func (v *View) Symlink(ctx context.Context, dir ID, name, target string) (File, error) {
	if target == "" || strings.Contains(target, "\x00") {
		return File{}, errs.E(errs.Invalid, "", "", "%q is not a valid target of a symbolic link", target)
	}
	return v.add(ctx, dir, name, syscall.S_IFLNK, 0o777, target)
}

// Mknod creates a FIFO or a socket, as the type bits of mode say. Devices are refused, so rdev is unused.
func (v *View) Mknod(ctx context.Context, dir ID, name string, mode, rdev uint32) (File, error) {
	switch kind := mode & syscall.S_IFMT; kind {
	case syscall.S_IFIFO, syscall.S_IFSOCK:
		return v.add(ctx, dir, name, kind, mode, "")
	case syscall.S_IFCHR, syscall.S_IFBLK:
		return File{}, meta.NotPermitted("devices cannot be created in a share")
	default:
		return File{}, errs.E(errs.Invalid, "", "", "file type %#o is not a FIFO or a socket", kind)
	}
}

var errCrossVolume = errs.E(errs.CrossVolume, "", "", "the source and the target are in different volumes")

// Link gives a file another name in its volume.
func (v *View) Link(ctx context.Context, id, dir ID, name string) error {
	f, err := v.Stat(ctx, id)
	if err != nil {
		return err
	}
	s, err := v.findSlot(ctx, dir, name)
	switch {
	case err != nil:
		return err
	case s.file != nil:
		return errs.Exists.Err()
	case v.readOnly(dir):
		return errReadOnly
	case f.ID.Snapshot != 0 || f.ID.Inode.Volume() != s.dir.ID.Inode.Volume():
		return errCrossVolume
	}
	if err := v.mayLink(ctx, f); err != nil {
		return err
	}
	if err := v.mayFill(ctx, s); err != nil {
		return err
	}
	if f.IsDir() {
		return meta.NotPermitted("a directory has only one name")
	}
	return stale(v.files.Link(ctx, f.ID.Inode, s.dir.ID.Inode, name))
}

// Remove removes the name of a file or of an empty directory.
func (v *View) Remove(ctx context.Context, dir ID, name string) error {
	return v.remove(ctx, dir, name, File.IsDir)
}

// Unlink is Remove for anything but a directory, which is class IsDir.
func (v *View) Unlink(ctx context.Context, dir ID, name string) error {
	return v.remove(ctx, dir, name, func(File) bool { return false })
}

// Rmdir is Remove for a directory. Anything else is class NotDir.
func (v *View) Rmdir(ctx context.Context, dir ID, name string) error {
	return v.remove(ctx, dir, name, func(File) bool { return true })
}

func (v *View) remove(ctx context.Context, dir ID, name string, asDir func(File) bool) error {
	return retry(ctx, func() error {
		s, err := v.findSlot(ctx, dir, name)
		if err == nil {
			err = v.beginChange(dir)
		}
		if err == nil {
			err = v.mayClear(ctx, s)
		}
		if err != nil {
			return err
		}
		isDir := asDir(*s.file)
		err = v.files.Unlink(ctx, s.binding(), isDir)
		if errs.Has(err, errs.Stale) || isDir == s.file.IsDir() && (errs.Has(err, errs.IsDir) || errs.Has(err, errs.NotDir)) {
			return errRaced
		}
		return err
	})
}

// Rename moves a name within a volume. It replaces the target, or with noReplace returns class Exists.
func (v *View) Rename(ctx context.Context, dir ID, name string, toDir ID, toName string, noReplace bool) error {
	return retry(ctx, func() error {
		from, err := v.findSlot(ctx, dir, name)
		if err != nil {
			return err
		}
		to, err := v.findSlot(ctx, toDir, toName)
		if err != nil {
			return err
		}
		return v.rename(ctx, from, to, noReplace)
	})
}

func (v *View) rename(ctx context.Context, from, to slot, noReplace bool) error {
	if err := v.beginChange(from.dir.ID); err != nil {
		return err
	}
	switch {
	case v.readOnly(to.dir.ID):
		return errReadOnly
	case from.dir.ID.Inode.Volume() != to.dir.ID.Inode.Volume():
		return errCrossVolume
	case from.file == nil:
		return errs.NotFound.Err()
	case to.file != nil && noReplace:
		return errs.Exists.Err()
	case to.file != nil && to.file.ID == from.file.ID && from.file.Ctime == to.file.Ctime:
		return nil // two names of one file
	case to.file != nil && to.file.ID == from.file.ID:
		return errRaced // it may have been renamed between the two lookups
	}
	if err := v.mayClear(ctx, from); err != nil {
		return err
	}
	if err := v.mayReplace(ctx, to); err != nil {
		return err
	}
	switch {
	case to.file != nil && from.file.IsDir() && !to.file.IsDir():
		return errs.NotDir.Err()
	case to.file != nil && !from.file.IsDir() && to.file.IsDir():
		return errs.IsDir.Err()
	case from.file.IsDir() && from.dir.ID != to.dir.ID: // its ".." changes
		if err := v.permits(ctx, *from.file, meta.MayWrite); err != nil {
			return err
		}
	}
	var flags uint32
	if noReplace {
		flags = meta.RenameNoReplace
	}
	err := v.files.Move(ctx, from.binding(), to.binding(), flags)
	switch {
	case errs.Has(err, errs.Stale):
		return errRaced
	case err == nil && from.file.IsDir():
		v.files.DirMoved(vfs.Binding{Dir: to.dir.ID.Inode, Name: to.name, Ino: from.file.ID.Inode})
	}
	return err
}
