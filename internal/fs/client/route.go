package client

import (
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The methods below implement vfs.Tree by calling the client of the inode's volume.

// on calls f with the client of ino's volume.
func on[R any](t *Tree, ctx context.Context, ino ids.Inode, f func(c *Client) (R, error)) (r R, err error) {
	c, err := t.use(ctx, ino.Volume())
	if err != nil {
		return r, err
	}
	defer c.sess.Leave()
	return f(c)
}

// do is on for a function that returns only an error.
func (t *Tree) do(ctx context.Context, ino ids.Inode, f func(c *Client) error) error {
	_, err := on(t, ctx, ino, func(c *Client) (struct{}, error) { return struct{}{}, f(c) })
	return err
}

// crosses refuses an operation on two volumes.
func crosses(op string, a, b ids.Inode) error {
	if a.Volume() == b.Volume() {
		return nil
	}
	return errs.E(errs.CrossVolume, op, "", "from volume %d to volume %d", a.Volume(), b.Volume())
}

type made struct {
	vfs.Entry
	vfs.Opened
}

// Lookup resolves one name. For a mount entry it returns the mounted volume's root.
func (t *Tree) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	if t.hidden(ctx, parent) {
		return vfs.Entry{}, lookupHidden(name)
	}
	if req.InProcess {
		return t.lookupInProcess(ctx, parent, name)
	}
	if e := t.errands.of(req); e != nil && parent == ids.RootInode && name == e.name {
		return t.lookupNameless(ctx, req, e)
	}
	return looked(t, ctx, parent, func(ctx context.Context, c *Client) (vfs.Entry, error) {
		e, err := c.Lookup(ctx, req, parent, name)
		if err != nil || e.Attr.Volume == 0 {
			return e, err
		}
		// The promise follows the crossing, which may wait for the other volume; a recall of parent waits for the promise.
		root, err := t.cross(ctx, req, c, e)
		if inner := t.at(root.Attr.Ino); err == nil && inner != nil && inner != c && !t.hidden(ctx, root.Attr.Ino) {
			inner.namedAt.Store(&vfs.Binding{Dir: parent, Name: name})
			c.kernel.promiseNameOf(req, c.inodes.get(parent), name, e.Attr.Ino, &root)
		}
		return root, err
	})
}

// Forget counts the kernel's lookups down.
func (t *Tree) Forget(ino ids.Inode, n uint64) {
	if c := t.at(ino); c != nil {
		c.Forget(ino, n)
	}
}

// GetAttr returns attributes.
func (t *Tree) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	if e, ok := t.peekEntry(ctx, req, ino, false); ok {
		return e, nil
	}
	if req.InProcess {
		return t.getAttrInProcess(ctx, ino)
	}
	e, err := orLast(t, ctx, req, ino, t.lastRoot, func(ctx context.Context, c *Client) (vfs.Entry, error) { return c.GetAttr(ctx, req, ino) })
	if ino == ids.RootInode && err == nil {
		t.known.mu.Lock()
		defer t.known.mu.Unlock()
		t.known.root = vfs.Entry{Attr: e.Attr}
	}
	return e, err
}

// SetAttr changes attributes.
func (t *Tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, a vfs.SetAttr) (vfs.Entry, error) {
	return onWritable(t, ctx, ino, func(c *Client) (vfs.Entry, error) { return c.SetAttr(ctx, req, ino, fh, a) })
}

// Create makes and opens a regular file.
func (t *Tree) Create(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	m, err := onWritable(t, ctx, parent, func(c *Client) (m made, err error) {
		m.Entry, m.Opened, err = c.Create(ctx, req, parent, name, mode, flags)
		return m, err
	})
	return m.Entry, m.Opened, err
}

// Tmpfile makes and opens a regular file without a name.
func (t *Tree) Tmpfile(ctx context.Context, req vfs.Request, parent ids.Inode, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	m, err := onWritable(t, ctx, parent, func(c *Client) (m made, err error) {
		m.Entry, m.Opened, err = c.Tmpfile(ctx, req, parent, mode, flags)
		return m, err
	})
	return m.Entry, m.Opened, err
}

// Mknod makes a file of any kind but directory and symbolic link.
func (t *Tree) Mknod(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, rdev uint32) (vfs.Entry, error) {
	return onWritable(t, ctx, parent, func(c *Client) (vfs.Entry, error) { return c.Mknod(ctx, req, parent, name, mode, rdev) })
}

// Mkdir makes a directory.
func (t *Tree) Mkdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode uint32) (vfs.Entry, error) {
	return onWritable(t, ctx, parent, func(c *Client) (vfs.Entry, error) { return c.Mkdir(ctx, req, parent, name, mode) })
}

// Symlink makes a symbolic link.
func (t *Tree) Symlink(ctx context.Context, req vfs.Request, parent ids.Inode, name, target string) (vfs.Entry, error) {
	return onWritable(t, ctx, parent, func(c *Client) (vfs.Entry, error) { return c.Symlink(ctx, req, parent, name, target) })
}

// Link makes another name of a file, in its volume.
func (t *Tree) Link(ctx context.Context, req vfs.Request, ino, parent ids.Inode, name string) (vfs.Entry, error) {
	if err := crosses("link", ino, parent); err != nil {
		return vfs.Entry{}, err
	}
	return onWritable(t, ctx, parent, func(c *Client) (vfs.Entry, error) { return c.Link(ctx, req, ino, parent, name) })
}

// Unlink removes a name that is not a directory.
func (t *Tree) Unlink(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	return t.doWritable(ctx, parent, func(c *Client) error { return c.Unlink(ctx, req, parent, name) })
}

// Rmdir removes an empty directory, and a mount entry whose volume is gone.
func (t *Tree) Rmdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	return t.doWritable(ctx, parent, func(c *Client) error {
		err := c.Rmdir(ctx, req, parent, name)
		if errs.Has(err, errs.Busy) {
			return t.rmdirLeft(ctx, req, c, parent, name, err)
		}
		return err
	})
}

// Rename moves a name within a volume.
func (t *Tree) Rename(ctx context.Context, req vfs.Request, parent ids.Inode, name string, newParent ids.Inode, newName string, flags uint32) error {
	if err := crosses("rename", parent, newParent); err != nil {
		return err
	}
	return t.doWritable(ctx, parent, func(c *Client) error {
		return c.Rename(ctx, req, parent, name, newParent, newName, flags)
	})
}

// Readlink returns a symbolic link's target.
func (t *Tree) Readlink(ctx context.Context, req vfs.Request, ino ids.Inode) (string, error) {
	return looked(t, ctx, ino, func(ctx context.Context, c *Client) (string, error) { return c.Readlink(ctx, req, ino) })
}

// Open opens a file.
func (t *Tree) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	if t.hidden(ctx, ino) {
		return vfs.Opened{}, errMirror
	}
	if flags&(syscall.O_ACCMODE|syscall.O_TRUNC) != 0 {
		if err := t.mayChange(ctx, ino); err != nil {
			return vfs.Opened{}, err
		}
	}
	o, err := on(t, ctx, ino, func(c *Client) (vfs.Opened, error) { return c.Open(ctx, req, ino, flags, killPriv) })
	o.NoFlush = t.errands.of(req) != nil
	return o, err
}

// Read reads content.
func (t *Tree) Read(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, buf []byte) (int, error) {
	if t.hidden(ctx, ino) {
		return 0, errMirror
	}
	return on(t, ctx, ino, func(c *Client) (int, error) { return c.Read(ctx, req, ino, fh, off, buf) })
}

// Write changes content.
func (t *Tree) Write(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	write := func(c *Client) (int, error) { return c.Write(ctx, req, ino, fh, off, data, w) }
	if w.FromCache && t.cfg.Remote { // a refusal would drop the page instead of saving it
		return on(t, ctx, ino, write)
	}
	return onWritable(t, ctx, ino, write)
}

// Flush is close.
func (t *Tree) Flush(ctx context.Context, req vfs.Request, ino ids.Inode, fh, owner uint64) error {
	if t.arrivals.Spares(req, ino, fh, owner) {
		return nil
	}
	return t.do(ctx, ino, func(c *Client) error { return c.Flush(ctx, req, ino, fh, owner) })
}

// Release ends a handle.
func (t *Tree) Release(ino ids.Inode, fh, owner uint64, unlock bool) {
	if c := t.at(ino); c != nil {
		c.sess.Enter()
		defer c.sess.Leave()
		c.Release(ino, fh, owner, unlock)
	}
}

// Fallocate changes how space is taken.
func (t *Tree) Fallocate(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off, length uint64, mode uint32) error {
	return t.doWritable(ctx, ino, func(c *Client) error { return c.Fallocate(ctx, req, ino, fh, off, length, mode) })
}

// Seek finds data or a hole.
func (t *Tree) Seek(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, whence uint32) (uint64, error) {
	return on(t, ctx, ino, func(c *Client) (uint64, error) { return c.Seek(ctx, req, ino, fh, off, whence) })
}

// OpenDir opens a directory for listing.
func (t *Tree) OpenDir(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32) (vfs.Opened, error) {
	if t.hidden(ctx, ino) {
		return vfs.Opened{}, errMirror
	}
	return looked(t, ctx, ino, func(ctx context.Context, c *Client) (vfs.Opened, error) { return c.OpenDir(ctx, req, ino, flags) })
}

// ReadDir lists a directory. It emits mount entries without attributes, because those belong to another volume.
func (t *Tree) ReadDir(ctx context.Context, req vfs.Request, dir ids.Inode, fh, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	if req.InProcess && fh == 0 {
		return t.readDirInProcess(ctx, dir, cookie, emit)
	}
	return t.do(ctx, dir, func(c *Client) error {
		return c.ReadDir(opctx.ReadOnly(ctx), req, dir, fh, cookie, plus, func(d meta.Dirent, next uint64, e *vfs.Entry) bool {
			if e == nil || e.Attr.Volume == 0 {
				return emit(d, next, e)
			}
			taken := emit(d, next, nil)
			if taken { // else the client takes the lookup back
				c.Forget(d.Ino, 1)
			}
			return taken
		})
	})
}

// ReleaseDir ends a listing.
func (t *Tree) ReleaseDir(ino ids.Inode, fh uint64) {
	if c := t.at(ino); c != nil {
		c.ReleaseDir(ino, fh)
	}
}

// StatFS returns the root volume's totals and the cluster's free space, limited by the quota of ino's volume.
func (t *Tree) StatFS(ctx context.Context, req vfs.Request, ino ids.Inode) (s vfs.StatFS, err error) {
	if t.cfg.Remote {
		s, err = looked(t, ctx, ino, func(ctx context.Context, c *Client) (vfs.StatFS, error) { return c.StatFS(ctx, req, ino) })
	} else {
		s, err = t.space(ctx, req)
	}
	if err == nil {
		t.limitToQuota(ctx, ino, &s)
	}
	return s, err
}

// GetXattr returns one extended attribute.
func (t *Tree) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	if c, r := t.peek(ctx, ino); c != nil {
		return peekedXattr(&r, name)
	}
	present := true
	last := func() ([]byte, bool) {
		_, values, known := t.lastXattrs()
		root, described := t.lastRoot()
		if _, present = values[name]; present && name == meta.AccessList {
			return meta.ListWithMode(values[name], root.Attr.Mode), described
		}
		return values[name], known
	}
	b, err := orLast(t, ctx, req, ino, last, func(ctx context.Context, c *Client) ([]byte, error) {
		present = true
		return c.GetXattr(ctx, req, ino, name)
	})
	if !present {
		return nil, errs.NoData.Err()
	}
	return b, t.noList(ino, err)
}

// SetXattr sets an extended attribute.
func (t *Tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	return t.doWritable(ctx, ino, func(c *Client) error { return c.SetXattr(ctx, req, ino, name, value, flags) })
}

// ListXattr returns the names of all extended attributes.
func (t *Tree) ListXattr(ctx context.Context, req vfs.Request, ino ids.Inode) ([]string, error) {
	if c, r := t.peek(ctx, ino); c != nil {
		return slices.Clone(r.Xattrs.Names), nil
	}
	last := func() ([]string, bool) { names, _, known := t.lastXattrs(); return names, known }
	names, err := orLast(t, ctx, req, ino, last, func(ctx context.Context, c *Client) ([]string, error) { return c.ListXattr(ctx, req, ino) })
	return names, t.noList(ino, err)
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) error {
	return t.doWritable(ctx, ino, func(c *Client) error { return c.RemoveXattr(ctx, req, ino, name) })
}

// GetLock returns the first lock in the way of l, or l as an unlock.
func (t *Tree) GetLock(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, l meta.Lock) (meta.Lock, error) {
	if e := t.errands.of(req); e != nil {
		e.file.Store(&openFile{ino: ino, fh: fh, owner: l.Owner})
		l.Type = syscall.F_UNLCK
		return l, nil
	}
	return on(t, ctx, ino, func(c *Client) (meta.Lock, error) { return c.GetLock(ctx, req, ino, fh, l) })
}

// SetLock takes, changes or releases a lock.
func (t *Tree) SetLock(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, l meta.Lock, wait bool) error {
	if t.cfg.Changing != nil && l.Type != syscall.F_UNLCK {
		if err := t.cfg.Changing(ctx, ino.Volume(), true); err != nil {
			return err
		}
	}
	if e := t.arrivals.Find(req, ino, &l); e != nil {
		return t.do(ctx, ino, func(c *Client) error { return c.locks.Inherit(ctx, req, e, lockable{c.inodes.get(ino)}, fh, l) })
	}
	return t.do(ctx, ino, func(c *Client) error { return c.SetLock(ctx, req, ino, fh, l, wait) })
}

// Replied ends the admission of a read or write.
func (t *Tree) Replied(op vfs.Op, ino ids.Inode) {
	if c := t.at(ino); c != nil {
		c.Replied(op, ino)
	}
}

// Fate asks the volume about a file whose changes were lost with a session.
func (t *Tree) Fate(ctx context.Context, f *lostfound.File) (Fate, error) {
	r, err := on(t, ctx, f.Attr.Ino, func(c *Client) (Fate, error) { return c.Fate(ctx, f) })
	if r == "" && errs.Has(err, errs.NotFound) { // with its volume
		return Removed, nil
	}
	return r, err
}

// Block reads a block for LostBase.Get. Class IO means that it is gone, or that the user may no longer read it.
func (t *Tree) Block(ctx context.Context, v ids.Volume, name ids.BlockName) ([]byte, error) {
	data, err := on(t, ctx, v.Root(), func(c *Client) ([]byte, error) {
		wait, cancel := opctx.Bounded(ctx)
		defer cancel()
		if _, err := c.sess.Await(wait); err != nil {
			return nil, err
		}
		return c.cfg.Blocks.Get(ctx, name)
	})
	if errs.Has(err, errs.NotFound) || errs.Has(err, errs.Unauthorized) {
		err = errs.E(errs.IO, "", "", "%v", err)
	}
	return data, err
}

// Committed returns the committed content under a file's lost changes. ok is false if the volume no longer has it.
func (t *Tree) Committed(ctx context.Context, f *lostfound.File) (es []meta.Extent, ok bool, err error) {
	es, err = on(t, ctx, f.Attr.Ino, func(c *Client) (es []meta.Extent, err error) {
		es, ok, err = c.Committed(ctx, f)
		return es, err
	})
	if errs.Has(err, errs.NotFound) {
		return nil, false, nil
	}
	return es, ok, err
}
