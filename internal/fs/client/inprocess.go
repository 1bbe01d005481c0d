package client

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The methods in this file serve the daemon itself (vfs.Request.InProcess). They grant no cache timeouts and
// never use the mount, because the caller may be handling one of the mount's requests.

// inProcess is the request of such a caller where its identity does not matter.
var inProcess = vfs.Request{InProcess: true}

func (t *Tree) getAttrInProcess(ctx context.Context, ino ids.Inode) (vfs.Entry, error) {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	e, err := on(t, ctx, ino, func(c *Client) (vfs.Entry, error) { return c.leases.getAttr(ctx, inProcess, ino) })
	return vfs.Entry{Attr: e.Attr}, err
}

func (t *Tree) lookupInProcess(ctx context.Context, dir ids.Inode, name string) (vfs.Entry, error) {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	e, err := on(t, ctx, dir, func(c *Client) (vfs.Entry, error) {
		e, err := c.names.lookup(ctx, inProcess, c.inodes.get(dir), name)
		if err != nil || e.Attr.Volume == 0 {
			return e, err
		}
		return t.cross(ctx, inProcess, c, e)
	})
	return vfs.Entry{Attr: e.Attr}, err
}

func (t *Tree) readDirInProcess(ctx context.Context, dir ids.Inode, cookie uint64, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	list, err := t.Entries(ctx, dir)
	for i := cookie; i < uint64(len(list)) && emit(list[i], i+1, nil); i++ {
	}
	return err
}

// Entries lists a directory, in order of names.
func (t *Tree) Entries(ctx context.Context, dir ids.Inode) ([]meta.Dirent, error) {
	if t.hidden(ctx, dir) {
		return nil, errMirror
	}
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	return on(t, ctx, dir, func(c *Client) ([]meta.Dirent, error) {
		list, _, err := c.names.listing(ctx, c.inodes.get(dir))
		return list, err
	})
}

// Content commits a file's pending changes and returns its attributes and extents, which vfs.Tree does not
// expose. It returns class Busy if local programs keep changing the file.
func (t *Tree) Content(ctx context.Context, ino ids.Inode) (a meta.Attr, es []meta.Extent, err error) {
	err = t.admitted(ctx, ino, false, func(ctx context.Context, c *Client, in *inode) error {
		a, es, err = c.committedContent(ctx, in)
		return err
	})
	return a, es, err
}

// Publish gives a name to a regular file that has never had one (Tmpfile), in place of the file old. The change is
// one log entry, and durable when Publish returns. If old is zero, the name must be absent. If the name does not lead
// to such a file, nothing changes, and the error is class Exists or NotFound.
func (t *Tree) Publish(ctx context.Context, ino, dir ids.Inode, name string, old server.Judged) (meta.Attr, error) {
	if err := crosses("link", ino, dir); err != nil {
		return meta.Attr{}, err
	}
	ctx, cancel := t.root.sess.Uninterruptible(ctx, inProcess)
	defer cancel()
	return onWritable(t, ctx, dir, func(c *Client) (meta.Attr, error) {
		link := meta.Op{Kind: meta.OpLink, Ino: ino, Parent: dir, Name: name, Time: c.cfg.stamp()}
		m := effects{dirs: []*inode{c.inodes.get(dir)}, files: []*inode{c.inodes.get(ino)}, delta: func(d *inode, _ *meta.Result) {
			d.names.entries[name] = dentry{ino, syscall.S_IFREG}
		}}
		if old.Ino != 0 {
			in := c.inodes.get(old.Ino)
			c.leases.linger(in)
			c.writer.removed.Store(int64(clock.Now()))
			m.files = append(m.files, in)
			m.first = []meta.Op{{Kind: meta.OpUnlink, Parent: dir, Name: name, Time: link.Time}}
			m.judged = &old
		}
		r, err := c.namespace.atLeader(ctx, inProcess, link, m)
		if err != nil {
			return meta.Attr{}, err
		}
		c.inodes.get(ino).locate(dir, name)
		if a := r.AttrOf(ino); a != nil {
			return *a, nil
		}
		return meta.Attr{}, errs.E(errs.Corrupt, "link", "", "the reply lacks the attributes of inode %d", ino)
	})
}

// SetMtimeIf sets a regular file's modification time unless check refuses its attributes. No write, on any node,
// can come between the two. check must not block.
func (t *Tree) SetMtimeIf(ctx context.Context, ino ids.Inode, mtime int64, check func(meta.Attr) error) (meta.Attr, error) {
	e, err := onWritable(t, ctx, ino, func(c *Client) (vfs.Entry, error) {
		return c.setAttrIf(ctx, inProcess, ino, 0, vfs.SetAttr{Mask: meta.SetMtime, Mtime: mtime}, check)
	})
	return e.Attr, err
}

// locate records a name of the inode for Tree.Place.
func (in *inode) locate(dir ids.Inode, name string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.parent != dir || in.name != name {
		in.parent, in.name, in.kernel.shown = dir, name, 0
	}
}

// Losses counts the sessions that this process has lost, in all volumes. It grows before any flush can succeed
// without the changes that were lost.
func (t *Tree) Losses() uint64 { return t.count.lost.Load() }

// LostSince reports whether pending changes to a volume were lost at or after an instant.
func (t *Tree) LostSince(v ids.Volume, since clock.Instant) bool {
	c := t.at(v.Root())
	return c == nil || c.recovery.last.since(since)
}
