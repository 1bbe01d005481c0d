package inproc

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// LookupInVolume is Lookup, but returns otherVolume if another volume is mounted at the name. With a nil otherVolume it
// crosses into that volume.
func (t *Tree) LookupInVolume(ctx context.Context, dir ids.Inode, name string, otherVolume error) (meta.Attr, error) {
	a, err := t.Lookup(ctx, dir, name)
	if err == nil && otherVolume != nil && a.Ino.Volume() != dir.Volume() {
		return meta.Attr{}, otherVolume
	}
	return a, err
}

// Resolve applies LookupInVolume to each name in turn. Unlike Walk, it checks no permissions, and the result may be a
// symbolic link. It follows none.
func (t *Tree) Resolve(ctx context.Context, from meta.Attr, names []string, otherVolume error) (a meta.Attr, err error) {
	a = from
	for i := 0; err == nil && i < len(names); i++ {
		a, err = t.LookupInVolume(ctx, a.Ino, names[i], otherVolume)
	}
	return a, err
}

// Level is one directory of a path, with the attributes that it gets if it is created.
type Level struct {
	Name           string
	Mode, UID, GID uint32
}

// lookupOrMkdir returns the file with the level's name, and creates a directory if there is none. An existing file may
// have any type and owner.
func (t *Tree) lookupOrMkdir(ctx context.Context, dir ids.Inode, l Level) (a meta.Attr, err error) {
	if a, err = t.Lookup(ctx, dir, l.Name); !errs.Has(err, errs.NotFound) {
		return a, err
	}
	if a, err = t.Mkdir(ctx, dir, l.Name, l.Mode, l.UID, l.GID); !errs.Has(err, errs.Exists) {
		return a, err
	}
	a, err = t.Lookup(ctx, dir, l.Name) // another node was faster
	return a, err
}

// OwnedDir returns the directory at a path from the tree's root, and its parent. Each level must be a directory of that
// level's user, or the error has class Permission. With create it makes the missing levels. Errors show paths below mount.
func (t *Tree) OwnedDir(ctx context.Context, mount string, create bool, levels ...Level) (parent, dir ids.Inode, err error) {
	dir, path := ids.RootInode, mount
	for _, l := range levels {
		var a meta.Attr
		if create {
			a, err = t.lookupOrMkdir(ctx, dir, l)
		} else {
			a, err = t.Lookup(ctx, dir, l.Name)
		}
		if path += "/" + l.Name; err == nil && (a.Mode&syscall.S_IFMT != syscall.S_IFDIR || a.Uid != l.UID) {
			err = errs.E(errs.Permission, "", "", "the path exists and is not a directory of user %d", l.UID)
		}
		if err != nil {
			return 0, 0, errs.Wrap(err, "", path)
		}
		parent, dir = dir, a.Ino
	}
	return parent, dir, nil
}
