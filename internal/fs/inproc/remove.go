package inproc

import (
	"cmp"
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Removal is the caller's policy for RemoveAll and Empty. They follow no symbolic link, and stop at the first error.
type Removal struct {
	// OtherVolume is the error where another volume is mounted. It must be set.
	OtherVolume error
	// Enter decides whether to remove a directory's content; a directory that is not entered is removed only if it is
	// empty. depth counts the directories that are being emptied above it. Enter must bound the depth.
	Enter func(dir meta.Attr, depth int) (bool, error)
	// NameInErrors adds a file's name to the error of unlinking it.
	NameInErrors bool
}

// RemoveAll removes a file, or a directory with its content. A name that does not exist is no error.
func (t *Tree) RemoveAll(ctx context.Context, dir ids.Inode, name string, r Removal) error {
	return t.removeAll(ctx, dir, name, r, 0)
}

// Empty removes the content of a directory, without asking Enter about that directory itself.
func (t *Tree) Empty(ctx context.Context, dir ids.Inode, r Removal) error {
	return t.empty(ctx, dir, r, 0)
}

func (t *Tree) removeAll(ctx context.Context, dir ids.Inode, name string, r Removal, depth int) error {
	a, err := t.LookupInVolume(ctx, dir, name, r.OtherVolume)
	if errs.Has(err, errs.NotFound) {
		return nil
	} else if err != nil {
		return err
	}
	isDir := a.Mode&syscall.S_IFMT == syscall.S_IFDIR
	if isDir {
		enter, err := r.Enter(a, depth)
		if err == nil && enter {
			err = t.empty(ctx, a.Ino, r, depth)
		}
		if err != nil {
			return err
		}
	}
	err = t.Unlink(ctx, vfs.Binding{Dir: dir, Name: name, Ino: a.Ino}, isDir)
	if r.NameInErrors {
		return errs.Wrap(err, "", name)
	}
	return err
}

func (t *Tree) empty(ctx context.Context, dir ids.Inode, r Removal, depth int) error {
	names, err := t.List(ctx, dir)
	for i := 0; err == nil && i < len(names); i++ {
		err = cmp.Or(t.removeAll(ctx, dir, names[i], r, depth+1), context.Cause(ctx))
	}
	return err
}
