package userfs

import (
	"context"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Calls on open handles are not checked, because a descriptor may be passed to another account.

func (t *tree) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	return show(t.Tree.GetAttr(ctx, req, ino))
}

func (t *tree) Lookup(ctx context.Context, req vfs.Request, dir ids.Inode, name string) (vfs.Entry, error) {
	c := t.begin(ctx, req)
	if name != "." && name != ".." {
		c.may(dir, meta.MayExec)
	}
	if c.err != nil {
		return vfs.Entry{}, c.err
	}
	e, err := t.Tree.Lookup(ctx, c.req, dir, name)
	if name == meta.SnapshotsName && meta.Reserved(dir, name) && errs.Has(err, errs.NotFound) { // ENOENT would say that there are none
		return vfs.Entry{}, errs.E(errs.NotSupported, "", "", "a client cannot read snapshots")
	}
	return show(e, err)
}

func (t *tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, handle uint64, s vfs.SetAttr) (vfs.Entry, error) {
	c := t.begin(ctx, req)
	if handle != 0 {
		c.err = nil
	}
	if c.maySetAttr(ino, handle, &s); c.err != nil {
		return vfs.Entry{}, c.err
	}
	return show(t.Tree.SetAttr(ctx, c.req, ino, handle, s))
}

func (t *tree) Create(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	c := t.begin(ctx, req)
	if c.may(dir, meta.MayWrite|meta.MayExec); c.err != nil {
		return vfs.Entry{}, vfs.Opened{}, c.err
	}
	return t.Tree.Create(ctx, c.req, dir, name, mode, flags)
}

func (t *tree) Tmpfile(ctx context.Context, req vfs.Request, dir ids.Inode, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	c := t.begin(ctx, req)
	if c.may(dir, meta.MayWrite|meta.MayExec); c.err != nil {
		return vfs.Entry{}, vfs.Opened{}, c.err
	}
	return t.Tree.Tmpfile(ctx, c.req, dir, mode, flags)
}

func (t *tree) Mknod(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, rdev uint32) (vfs.Entry, error) {
	c := t.begin(ctx, req)
	if c.may(dir, meta.MayWrite|meta.MayExec); c.err != nil {
		return vfs.Entry{}, c.err
	}
	return t.Tree.Mknod(ctx, c.req, dir, name, mode, rdev)
}

func (t *tree) Mkdir(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode uint32) (vfs.Entry, error) {
	c := t.begin(ctx, req)
	if c.may(dir, meta.MayWrite|meta.MayExec); c.err != nil {
		return vfs.Entry{}, c.err
	}
	return t.Tree.Mkdir(ctx, c.req, dir, name, mode)
}

func (t *tree) Symlink(ctx context.Context, req vfs.Request, dir ids.Inode, name, target string) (vfs.Entry, error) {
	c := t.begin(ctx, req)
	if c.may(dir, meta.MayWrite|meta.MayExec); c.err != nil {
		return vfs.Entry{}, c.err
	}
	return t.Tree.Symlink(ctx, c.req, dir, name, target)
}

func (t *tree) Link(ctx context.Context, req vfs.Request, ino, dir ids.Inode, name string) (vfs.Entry, error) {
	c := t.begin(ctx, req)
	c.mayLink(ino)
	if c.may(dir, meta.MayWrite|meta.MayExec); c.err != nil {
		return vfs.Entry{}, c.err
	}
	return t.Tree.Link(ctx, c.req, ino, dir, name)
}

func (t *tree) Unlink(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	c := t.begin(ctx, req)
	if c.mayDelete(dir, name); c.err != nil {
		return c.err
	}
	return t.Tree.Unlink(ctx, c.req, dir, name)
}

func (t *tree) Rmdir(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	c := t.begin(ctx, req)
	if c.mayDelete(dir, name); c.err != nil {
		return c.err
	}
	return t.Tree.Rmdir(ctx, c.req, dir, name)
}

func (t *tree) Rename(ctx context.Context, req vfs.Request, dir ids.Inode, name string, newDir ids.Inode, newName string, flags uint32) error {
	c := t.begin(ctx, req)
	c.mayDelete(dir, name)
	c.mayDelete(newDir, newName)
	if dir != newDir {
		c.mayReparent(dir, name)
		if flags&meta.RenameExchange != 0 {
			c.mayReparent(newDir, newName)
		}
	}
	if c.err != nil {
		return c.err
	}
	return t.Tree.Rename(ctx, c.req, dir, name, newDir, newName, flags)
}

func (t *tree) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	c := t.begin(ctx, req)
	if c.mayOpen(ino, flags); c.err != nil {
		return vfs.Opened{}, c.err
	}
	return t.Tree.Open(ctx, c.req, ino, flags, killPriv || c.unchecked && flags&syscall.O_TRUNC != 0)
}

func (t *tree) OpenDir(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32) (vfs.Opened, error) {
	c := t.begin(ctx, req)
	if c.may(ino, meta.MayRead); c.err != nil {
		return vfs.Opened{}, c.err
	}
	return t.Tree.OpenDir(ctx, c.req, ino, flags)
}

func (t *tree) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	c := t.begin(ctx, req)
	switch {
	case strings.HasPrefix(name, meta.UserXattrs):
		c.may(ino, meta.MayRead)
	case name == meta.AccessList:
		c.err = nil // the kernel asks for any caller
		return c.accessList(ino)
	default:
		c.err = nil
	}
	if c.err != nil {
		return nil, c.err
	}
	return t.Tree.GetXattr(ctx, c.req, ino, name)
}

func (t *tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	c := t.begin(ctx, req)
	if name == meta.AccessList {
		if flags &^= vfs.XattrKillSetgid; !c.who.KeepsSetgid(c.attr(ino).Gid) {
			flags |= vfs.XattrKillSetgid
		}
	}
	if c.mayChangeXattr(ino, name); c.err != nil {
		return c.err
	}
	return t.Tree.SetXattr(ctx, c.req, ino, name, value, flags)
}

func (t *tree) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) error {
	c := t.begin(ctx, req)
	if c.mayChangeXattr(ino, name); c.err != nil {
		return c.err
	}
	return t.Tree.RemoveXattr(ctx, c.req, ino, name)
}

func (t *tree) Write(ctx context.Context, req vfs.Request, ino ids.Inode, handle, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	c := t.begin(ctx, req)
	w.KillPriv = w.KillPriv || c.unchecked && !w.FromCache
	return t.Tree.Write(ctx, c.req, ino, handle, off, data, w)
}

func (t *tree) Fallocate(ctx context.Context, req vfs.Request, ino ids.Inode, handle, off, length uint64, mode uint32) error {
	return t.Tree.Fallocate(ctx, t.begin(ctx, req).req, ino, handle, off, length, mode)
}
