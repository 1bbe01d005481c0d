package inproc

import (
	"context"
	"path"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Who is a user whose rights are judged.
type Who = meta.User

// Walk returns what is at a path below the tree's root, if who may search each directory on the way.
// A symbolic link there, also at the end, is class Invalid. ".." takes back the name before it.
func (t *Tree) Walk(ctx context.Context, who Who, where string) (meta.Attr, error) {
	a, err := t.Stat(ctx, ids.RootInode)
	for name := range strings.SplitSeq(path.Clean("/"+where), "/") {
		if name != "" && err == nil {
			a, err = t.step(ctx, who, a, name)
		}
	}
	return a, errs.Wrap(err, "find", where)
}

func (t *Tree) step(ctx context.Context, who Who, dir meta.Attr, name string) (meta.Attr, error) {
	if dir.Mode&syscall.S_IFMT != syscall.S_IFDIR {
		return meta.Attr{}, errs.E(errs.NotDir, "", "", "the parent of %q is not a directory", name)
	}
	if may, err := t.Permits(ctx, who, dir, 1); err != nil {
		return meta.Attr{}, err
	} else if !may {
		return meta.Attr{}, errs.E(errs.Permission, "", "", "user %d may not search the parent directory of %q", who.UID, name)
	}
	a, err := t.Lookup(ctx, dir.Ino, name)
	if err == nil && a.Mode&syscall.S_IFMT == syscall.S_IFLNK {
		return meta.Attr{}, errs.E(errs.Invalid, "", "", "%q is a symbolic link", name)
	}
	return a, err
}

// Permits reports whether who may do all of want with an inode: 4 read, 2 write, 1 search.
func (t *Tree) Permits(ctx context.Context, who Who, a meta.Attr, want uint32) (bool, error) {
	var list []byte
	if who.UID != 0 && who.UID != a.Uid { // else it does not matter
		var err error
		if list, err = t.GetXattr(ctx, a.Ino, meta.AccessList); err != nil && !errs.Has(err, errs.NoData) {
			return false, err
		}
	}
	return who.Permits(&a, list, want), nil
}

// CheckName refuses a string that is not one component of a path.
func CheckName(name string) error {
	switch {
	case len(name) > meta.MaxName:
		return errs.E(errs.TooLong, "", "", "a name of %d bytes, limit %d", len(name), meta.MaxName)
	case name == "" || name == "." || name == ".." || strings.ContainsAny(name, "/\x00"):
		return errs.E(errs.Invalid, "", "", "%q is not a valid file name", name)
	}
	return nil
}

// Lookup returns what a name leads to, across volumes.
func (t *Tree) Lookup(ctx context.Context, dir ids.Inode, name string) (meta.Attr, error) {
	if err := CheckName(name); err != nil {
		return meta.Attr{}, err
	}
	return t.finish(t.backend.Lookup(ctx, t.caller, dir, name))
}

// finish ends a call that counts a lookup, and returns the attributes.
func (t *Tree) finish(e vfs.Entry, err error) (meta.Attr, error) {
	if err != nil {
		t.backend.Replied(vfs.OpOther, 0)
		return meta.Attr{}, err
	}
	t.backend.Replied(vfs.OpOther, e.Attr.Ino)
	t.backend.Forget(e.Attr.Ino, 1)
	return e.Attr, nil
}

// Stat returns an inode's attributes. One that is removed is NotFound, or has no links for as long as somebody has it.
func (t *Tree) Stat(ctx context.Context, ino ids.Inode) (meta.Attr, error) {
	e, err := t.backend.GetAttr(ctx, t.caller, ino)
	t.backend.Replied(vfs.OpOther, ino)
	return e.Attr, err
}

// List returns the names in a directory, in order.
func (t *Tree) List(ctx context.Context, dir ids.Inode) ([]string, error) {
	names := []string{}
	err := t.backend.ReadDir(ctx, t.caller, dir, 0, 0, false, func(d meta.Dirent, _ uint64, _ *vfs.Entry) bool {
		names = append(names, d.Name)
		return true
	})
	t.backend.Replied(vfs.OpOther, dir)
	if err != nil {
		return nil, err
	}
	return names, nil
}

// Readlink returns a symbolic link's target.
func (t *Tree) Readlink(ctx context.Context, ino ids.Inode) (string, error) {
	return t.backend.Readlink(ctx, t.caller, ino)
}
