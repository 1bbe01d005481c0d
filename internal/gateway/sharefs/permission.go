package sharefs

import (
	"context"
	"fmt"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

var (
	errDenied   = errs.E(errs.Permission, "", "", "%w", syscall.EACCES)
	errReadOnly = fmt.Errorf("%w", syscall.EROFS)
)

func (v *View) isRoot() bool { return v.who.UID == 0 }

// permits checks a file's mode and ACL for all bits of want.
func (v *View) permits(ctx context.Context, f File, want uint32) error {
	if err := v.fs.allows(f.ID); err != nil {
		return err
	}
	if v.isRoot() {
		if want&meta.MayExec != 0 && !f.IsDir() && f.Mode&0o111 == 0 {
			return errDenied
		}
		return nil
	}
	if f.ID.Snapshot == snapshotList {
		if want&meta.MayWrite != 0 {
			return errDenied
		}
		return nil
	}
	t, ino, err := v.tree(f.ID)
	if err != nil {
		return err
	}
	f.Ino = ino
	ok, err := t.Permits(ctx, v.who, f.Attr, want)
	if err == nil && !ok {
		return errDenied
	}
	return stale(err)
}

func (v *View) readOnly(id ID) bool { return v.fs.ReadOnly || id.Snapshot != 0 }

// beginChange refuses a change in a read-only share or a snapshot. Every change calls it first, so that Sync
// knows from when on a loss concerns this View.
func (v *View) beginChange(id ID) error {
	if v.readOnly(id) {
		return errReadOnly
	}
	v.changed.CompareAndSwap(0, int64(clock.Now()))
	return nil
}

// Access returns what the user may do with a file: 4 read, 2 write, 1 execute or search. Each bit is checked
// alone, so an ACL may still refuse a combination.
func (v *View) Access(ctx context.Context, id ID) (rwx uint32, err error) {
	f, err := v.Stat(ctx, id)
	if err != nil {
		return 0, err
	}
	for _, bit := range [...]uint32{meta.MayRead, meta.MayWrite, meta.MayExec} {
		if err := v.permits(ctx, f, bit); err == nil {
			rwx |= bit
		} else if err != errDenied {
			return 0, err
		}
	}
	if v.readOnly(id) {
		rwx &^= meta.MayWrite
	}
	return rwx, nil
}

// Require refuses a user who lacks any of the permissions want, which are bits like those of Access.
func (v *View) Require(ctx context.Context, id ID, want uint32) error {
	f, err := v.Stat(ctx, id)
	if err != nil {
		return err
	} else if want&meta.MayWrite != 0 && v.readOnly(id) {
		return errReadOnly
	}
	return v.permits(ctx, f, want)
}

// Owns reports whether the user has the rights of a file's owner.
func (v *View) Owns(f File) bool { return v.who.Owns(&f.Attr) }

// openDir returns a directory of the share on which the user has the permissions want.
func (v *View) openDir(ctx context.Context, id ID, want uint32) (File, error) {
	dir, err := v.Stat(ctx, id)
	if err == nil {
		err = needDir(dir)
	}
	if err == nil {
		err = v.permits(ctx, dir, want)
	}
	return dir, err
}

// mayCreate checks that the user may put a name into a directory.
func (v *View) mayCreate(ctx context.Context, dir File, name string) error {
	if v.fs.reserved(dir.ID, name) {
		return meta.NotPermitted(fmt.Sprintf("the name %s is reserved here", name))
	}
	return v.permits(ctx, dir, meta.MayWrite|meta.MayExec)
}

// MayDelete checks that the user may remove or replace a name of a file.
func (v *View) MayDelete(ctx context.Context, dir, f File) error {
	if v.readOnly(dir.ID) {
		return errReadOnly
	}
	if err := v.permits(ctx, dir, meta.MayWrite|meta.MayExec); err != nil {
		return err
	}
	return v.who.CheckSticky(&dir.Attr, &f.Attr)
}

// mayLink applies the rule of the kernel's protected_hardlinks: a user cannot pin another's file without being
// able to read and write it.
func (v *View) mayLink(ctx context.Context, f File) error {
	want, err := v.who.LinkNeeds(&f.Attr)
	if want == 0 {
		return err
	}
	if err := v.permits(ctx, f, want); err != errDenied {
		return err
	}
	return meta.ErrNotOwner
}

func (fs *FS) allows(id ID) error {
	if fs.Allows == nil {
		return nil
	}
	err := fs.Allows(id.Inode.Volume())
	if errs.Has(err, errs.Unauthorized) {
		return errDenied
	}
	return err
}
