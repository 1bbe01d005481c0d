package idmapfs

import (
	"context"
	"strings"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// border is what differs between the places where a Tree stands.
type border interface {
	// ways returns the translations for an inode and what is in it.
	ways(ino ids.Inode) (in, out idmap.Way)
	// admit returns when a call of c may go on: one that acts, or one that only asks for attributes.
	admit(ctx context.Context, ino ids.Inode, c vfs.Request, acts bool) error
	// names returns when it is certain who is meant by the outer numbers that a call names. named
	// reports whether any of them is in a set.
	names(ctx context.Context, named func(idmap.Set) bool) error
	// found and forget count the lookups of an inode.
	found(dir, ino ids.Inode)
	forget(ino ids.Inode, n uint64)
}

// Tree is a vfs.Tree with other IDs for users and groups. It translates the request of each call whose result can
// depend on the caller. GetAttr, ReadDir and the calls that pass through keep the outer IDs.
type Tree struct {
	vfs.Tree
	b border
}

// inner returns a caller with inner numbers.
func (t *Tree) inner(ino ids.Inode, c vfs.Request) vfs.Request {
	in, out := t.b.ways(ino)
	c.Uid, c.Gid = in.Of(idmap.User, c.Uid), in.Of(idmap.Group, c.Gid)
	if c.LocalGroups == nil {
		c.LocalGroups = out[idmap.Group]
	}
	return c
}

// acting is inner for who is about to open, make or change something.
func (t *Tree) acting(ctx context.Context, ino ids.Inode, req vfs.Request) (vfs.Request, error) {
	err := t.b.admit(ctx, ino, req, true)
	return t.inner(ino, req), err
}

// show gives outer numbers to the entry of ino, or of something in it.
func (t *Tree) show(ino ids.Inode, e *vfs.Entry) {
	_, out := t.b.ways(ino)
	e.Attr.Uid, e.Attr.Gid = out.Of(idmap.User, e.Attr.Uid), out.Of(idmap.Group, e.Attr.Gid)
}

// named is show for an entry that counts as a lookup.
func (t *Tree) named(dir ids.Inode, e *vfs.Entry, err error) {
	if err == nil {
		t.b.found(dir, e.Attr.Ino)
		t.show(dir, e)
	}
}

// Lookup resolves one name.
func (t *Tree) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (e vfs.Entry, err error) {
	if err = t.b.admit(ctx, parent, req, false); err == nil {
		e, err = t.Tree.Lookup(ctx, t.inner(parent, req), parent, name)
		t.named(parent, &e, err)
	}
	return e, err
}

// Forget counts the kernel's lookups down.
func (t *Tree) Forget(ino ids.Inode, n uint64) {
	t.b.forget(ino, n)
	t.Tree.Forget(ino, n)
}

// GetAttr returns attributes.
func (t *Tree) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (e vfs.Entry, err error) {
	if err = t.judging(ctx, req, ino); err == nil {
		e, err = t.Tree.GetAttr(ctx, req, ino)
		t.show(ino, &e)
	}
	return e, err
}

// judging comes before what the kernel asks for to judge a caller by. On this machine it need not wait: what
// he then does, does.
func (t *Tree) judging(ctx context.Context, req vfs.Request, ino ids.Inode) error {
	if _, own := t.b.(machine); own {
		return nil
	}
	return t.b.admit(ctx, ino, req, false)
}

// SetAttr changes attributes.
func (t *Tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, handle uint64, s vfs.SetAttr) (e vfs.Entry, err error) {
	if to := (idmap.IDs{UID: s.Uid, GID: s.Gid}); !to.Root() {
		if err = t.b.names(ctx, func(s idmap.Set) bool { return s.Has(to) }); err != nil {
			return e, err
		}
	}
	if handle != 0 { // he was admitted when he opened it, and the kernel would not ask again
		req = t.inner(ino, req)
	} else if req, err = t.acting(ctx, ino, req); err != nil {
		return e, err
	}
	in, _ := t.b.ways(ino)
	s.Uid, s.Gid = in.Of(idmap.User, s.Uid), in.Of(idmap.Group, s.Gid)
	e, err = t.Tree.SetAttr(ctx, req, ino, handle, s)
	t.show(ino, &e)
	return e, err
}

// Create makes and opens a regular file.
func (t *Tree) Create(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, flags uint32) (e vfs.Entry, o vfs.Opened, err error) {
	if req, err = t.acting(ctx, parent, req); err == nil {
		e, o, err = t.Tree.Create(ctx, req, parent, name, mode, flags)
		t.named(parent, &e, err)
	}
	return e, o, err
}

// Tmpfile makes and opens a regular file without a name.
func (t *Tree) Tmpfile(ctx context.Context, req vfs.Request, parent ids.Inode, mode, flags uint32) (e vfs.Entry, o vfs.Opened, err error) {
	if req, err = t.acting(ctx, parent, req); err == nil {
		e, o, err = t.Tree.Tmpfile(ctx, req, parent, mode, flags)
		t.named(parent, &e, err)
	}
	return e, o, err
}

// Mknod makes a file of any kind but directory and symbolic link.
func (t *Tree) Mknod(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, rdev uint32) (e vfs.Entry, err error) {
	if req, err = t.acting(ctx, parent, req); err == nil {
		e, err = t.Tree.Mknod(ctx, req, parent, name, mode, rdev)
		t.named(parent, &e, err)
	}
	return e, err
}

// Mkdir makes a directory.
func (t *Tree) Mkdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode uint32) (e vfs.Entry, err error) {
	if req, err = t.acting(ctx, parent, req); err == nil {
		e, err = t.Tree.Mkdir(ctx, req, parent, name, mode)
		t.named(parent, &e, err)
	}
	return e, err
}

// Symlink makes a symbolic link.
func (t *Tree) Symlink(ctx context.Context, req vfs.Request, parent ids.Inode, name, target string) (e vfs.Entry, err error) {
	if req, err = t.acting(ctx, parent, req); err == nil {
		e, err = t.Tree.Symlink(ctx, req, parent, name, target)
		t.named(parent, &e, err)
	}
	return e, err
}

// Link makes another name of a file.
func (t *Tree) Link(ctx context.Context, req vfs.Request, ino, parent ids.Inode, name string) (e vfs.Entry, err error) {
	if req, err = t.acting(ctx, parent, req); err == nil {
		e, err = t.Tree.Link(ctx, req, ino, parent, name)
		t.named(parent, &e, err)
	}
	return e, err
}

// Unlink removes a name that is not a directory.
func (t *Tree) Unlink(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (err error) {
	if req, err = t.acting(ctx, parent, req); err != nil {
		return err
	}
	return t.Tree.Unlink(ctx, req, parent, name)
}

// Rmdir removes an empty directory.
func (t *Tree) Rmdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (err error) {
	if req, err = t.acting(ctx, parent, req); err != nil {
		return err
	}
	return t.Tree.Rmdir(ctx, req, parent, name)
}

// Rename moves a name.
func (t *Tree) Rename(ctx context.Context, req vfs.Request, parent ids.Inode, name string, newParent ids.Inode, newName string, flags uint32) (err error) {
	if req, err = t.acting(ctx, parent, req); err != nil {
		return err
	}
	return t.Tree.Rename(ctx, req, parent, name, newParent, newName, flags)
}

// Readlink returns a symbolic link's target.
func (t *Tree) Readlink(ctx context.Context, req vfs.Request, ino ids.Inode) (string, error) {
	return t.Tree.Readlink(ctx, t.inner(ino, req), ino)
}

// Open opens a file.
func (t *Tree) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (o vfs.Opened, err error) {
	if req, err = t.acting(ctx, ino, req); err != nil {
		return o, err
	}
	return t.Tree.Open(ctx, req, ino, flags, killPriv)
}

// OpenDir opens a directory for listing.
func (t *Tree) OpenDir(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32) (o vfs.Opened, err error) {
	if req, err = t.acting(ctx, ino, req); err != nil {
		return o, err
	}
	return t.Tree.OpenDir(ctx, req, ino, flags)
}

// Write changes content.
func (t *Tree) Write(ctx context.Context, req vfs.Request, ino ids.Inode, handle, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	return t.Tree.Write(ctx, t.inner(ino, req), ino, handle, off, data, w)
}

// Fallocate changes how space is taken.
func (t *Tree) Fallocate(ctx context.Context, req vfs.Request, ino ids.Inode, handle, off, length uint64, mode uint32) error {
	return t.Tree.Fallocate(ctx, t.inner(ino, req), ino, handle, off, length, mode)
}

// ReadDir lists a directory.
func (t *Tree) ReadDir(ctx context.Context, req vfs.Request, dir ids.Inode, handle, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	var shown vfs.Entry
	return t.Tree.ReadDir(ctx, req, dir, handle, cookie, plus, func(d meta.Dirent, next uint64, e *vfs.Entry) bool {
		if e == nil || !plus {
			return emit(d, next, nil)
		}
		shown = *e
		t.show(dir, &shown)
		took := emit(d, next, &shown)
		if took {
			t.b.found(dir, e.Attr.Ino)
		}
		return took
	})
}

// GetXattr returns one extended attribute.
func (t *Tree) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) (v []byte, err error) {
	if strings.HasPrefix(name, "user.") { // the others are no secret, and the kernel asks for them by itself
		err = t.b.admit(ctx, ino, req, true)
	}
	if err == nil {
		v, err = t.Tree.GetXattr(ctx, t.inner(ino, req), ino, name)
	}
	_, out := t.b.ways(ino)
	return Xattr(out, name, v), err
}

// SetXattr sets an extended attribute.
func (t *Tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) (err error) {
	if meta.IsList(name) {
		err = t.b.names(ctx, func(s idmap.Set) (has bool) {
			renumber(value, func(k idmap.Kind, n uint32) uint32 { has = has || s[k][n]; return n })
			return has
		})
	}
	if err == nil {
		req, err = t.acting(ctx, ino, req)
	}
	if err != nil {
		return err
	}
	in, _ := t.b.ways(ino)
	return t.Tree.SetXattr(ctx, req, ino, name, Xattr(in, name, value), flags)
}

// ListXattr returns the names of all extended attributes.
func (t *Tree) ListXattr(ctx context.Context, req vfs.Request, ino ids.Inode) ([]string, error) {
	return t.Tree.ListXattr(ctx, t.inner(ino, req), ino)
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) (err error) {
	if req, err = t.acting(ctx, ino, req); err != nil {
		return err
	}
	return t.Tree.RemoveXattr(ctx, req, ino, name)
}

func renumber(list []byte, to func(idmap.Kind, uint32) uint32) []byte {
	return meta.ListRenumbered(list, func(n uint32) uint32 { return to(idmap.User, n) }, func(n uint32) uint32 { return to(idmap.Group, n) })
}

// Xattr returns the value of an extended attribute with the users and groups that it names translated.
func Xattr(w idmap.Way, name string, value []byte) []byte {
	if w.Empty() || !meta.IsList(name) {
		return value
	}
	return renumber(value, w.Of)
}
