package client

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// GetAttr returns attributes from the cache or, without a lease, from the leader. For a removed inode that a
// descriptor still refers to (a directory, or any inode opened with O_PATH), it returns the last known ones.
func (c *Client) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	if err := c.kernel.beginAnswer(ctx, req, ino); err != nil {
		return vfs.Entry{}, err
	}
	e, err := c.leases.getAttr(ctx, req, ino)
	if err == nil && e.Attr.Mode&syscall.S_IFMT == syscall.S_IFDIR && c.kernel.waitsOut() {
		err = c.kernel.awaitUnbarred(ctx, c.inodes.get(ino))
	}
	if err == nil && req.Reentrant() {
		c.kernel.addUncounted(&e)
	}
	if err == nil && e.Attr.Mode&syscall.S_IFMT == syscall.S_IFREG && !req.Reentrant() && !req.InProcess {
		in := c.inodes.get(ino)
		c.kernel.syncSize(ctx, in)
		if c.kernel.keepPages(in) {
			e.Until = 0
		}
		in.mu.Lock()
		parent := in.parent
		in.mu.Unlock()
		if parent != 0 {
			c.kernel.warm(req, c.inodes.get(parent), false)
		}
	}
	return e, err
}

// getAttr returns an inode's attributes without touching the kernel's caches.
func (lh *leaseHolder) getAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	in := lh.inodes.get(ino)
	var e vfs.Entry
	once, err := lh.ensure(ctx, in, need{mode: server.Read, once: true}, func() {
		e = lh.kernel.entry(req, in)
	})
	in.mu.Lock()
	defer in.mu.Unlock()
	if once != nil {
		in.seen(once)
		e = vfs.Entry{Attr: *once}
	}
	if errs.Has(err, errs.NotFound) && in.kernel.lookups > 0 && in.attr.Ino == ino && in.attr.Mode != 0 {
		in.attr.Nlink = 0
		return vfs.Entry{Attr: in.attr}, nil
	}
	return e, err
}

// perAnswer is how many bytes of pages the kernel can fill in the time of one extra request.
const perAnswer = 64 << 10

// SetAttr changes attributes. It changes a file's locally under a write lease, and may send a directory's to the
// leader.
func (c *Client) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, a vfs.SetAttr) (vfs.Entry, error) {
	return c.setAttrIf(ctx, req, ino, fh, a, nil)
}

// setAttrIf is SetAttr with an optional check of a file's attributes, which runs in one step with the change.
func (c *Client) setAttrIf(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, a vfs.SetAttr, check func(meta.Attr) error) (vfs.Entry, error) {
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	if err := c.handles.get(fh).check(); err != nil {
		return vfs.Entry{}, err
	}
	in := c.inodes.get(ino)
	first, err := c.leases.getAttr(ctx, req, ino) // also learns whether it is a directory
	if err != nil {
		return vfs.Entry{}, err
	}
	if c.cfg.Time != nil {
		t := c.cfg.stamp()
		if a.Now&meta.SetAtime != 0 {
			a.Atime = t
		}
		if a.Now&meta.SetMtime != 0 {
			a.Mtime = t
		}
	}
	if a.Mask&meta.SetUid != 0 && a.Uid != first.Attr.Uid {
		if err := c.writer.admitOwner(ctx, req, ino, a.Uid); err != nil {
			return vfs.Entry{}, err
		}
	}
	if first.Attr.Mode&syscall.S_IFMT == syscall.S_IFDIR {
		op := meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: a.Mask &^ meta.KillPriv, Mode: a.Mode, Uid: a.Uid, Gid: a.Gid, Atime: a.Atime, Mtime: a.Mtime, Time: c.cfg.stamp()}
		if a.Mask&meta.SetSize != 0 {
			return vfs.Entry{}, errs.IsDir.Err()
		}
		if was, err := c.sess.DoneBefore(ctx, req); err != nil {
			return vfs.Entry{}, err
		} else if was {
			return c.leases.getAttr(ctx, req, ino)
		}
		if a, done, err := c.namespace.setDirLocal(ctx, req, op, in); done || err != nil {
			return vfs.Entry{Attr: a}, err
		}
		r, err := c.namespace.atLeader(ctx, req, op, effects{others: []*inode{in}})
		if err != nil {
			return vfs.Entry{}, err
		}
		if len(r.Attrs) > 0 && r.Attrs[0].Ino == ino {
			return vfs.Entry{Attr: r.Attrs[0]}, nil
		}
		return c.leases.getAttr(ctx, req, ino)
	}
	if a.Mask&meta.SetSize != 0 {
		if a.Size > meta.MaxFile {
			return vfs.Entry{}, errs.TooLarge.Err()
		}
		if a.Size > first.Attr.Size {
			if err := c.writer.checkSpace(ctx, req, 0); err != nil {
				return vfs.Entry{}, err
			}
		}
		if fh == 0 && server.IsProgram(&first.Attr) { // a handle was checked at its open
			if _, err = c.leases.ensure(ctx, in, need{mode: server.Write}, nil); err == nil {
				err = c.refuseRunning(ctx, req, in)
			}
			if err != nil {
				return vfs.Entry{}, err
			}
		}
	}
	if a.Mask&(meta.SetMtime|meta.SetSize) == meta.SetMtime { // earlier writes to a mapping must not overwrite the new mtime
		if err := c.kernel.launder(ctx, in, 0); err != nil {
			return vfs.Entry{}, err
		}
	}
	var e vfs.Entry
	var s session.State
	strip := a.Mask&(meta.SetSize|meta.SetUid|meta.SetGid|meta.KillPriv) != 0
	err = c.writer.change(ctx, req, in, need{strip: strip}, func(p *journal.Pending, done *logEntry) error {
		s, _ = c.sess.Current()
		if in.changedBefore(req) {
			e = c.kernel.entry(req, in)
			e.Until = 0
			return nil
		}
		if err := c.cfg.authorize(&meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: a.Mask, Mode: a.Mode, Uid: a.Uid, Gid: a.Gid}, in); err != nil {
			return err
		}
		if check != nil {
			if err := check(in.attr); err != nil {
				return err
			}
		}
		t := c.cfg.stamp()
		if a.Mask&meta.KillPriv != 0 {
			in.killPriv(p, req)
		}
		if a.Mask&meta.SetSize != 0 {
			in.cutTo(p, done, a.Size, t)
		}
		if a.Mask&meta.SetMode != 0 {
			in.attr.Mode = in.attr.Mode&syscall.S_IFMT | a.Mode&07777
		}
		if a.Mask&meta.SetUid != 0 {
			in.attr.Uid = a.Uid
		}
		if a.Mask&meta.SetGid != 0 {
			in.attr.Gid = a.Gid
		}
		if a.Mask&meta.SetAtime != 0 {
			in.attr.Atime = a.Atime
		}
		if a.Mask&meta.SetMtime != 0 {
			in.attr.Mtime = a.Mtime
		}
		p.Set |= a.Mask & (meta.SetMode | meta.SetUid | meta.SetGid | meta.SetAtime | meta.SetMtime | meta.SetCtime)
		in.touch(t)
		c.backlog.events.note(change.OfSetAttr(a.Mask), in, fromKernel(req))
		in.kernel.rights, in.kernel.keeps = rightsOf(&in.attr), 0
		e = c.kernel.entry(req, in)
		e.Until = 0 // the kernel applies this reply however late it arrives
		return nil
	})
	if err != nil {
		return e, err
	}
	in.done()
	if a.Mask&meta.SetSize != 0 && a.Size > 0 && c.cfg.User == nil { // a laptop's local copy must know the change first
		err = c.commitIfPartlyKept(ctx, req, s, in, a.Size, 1)
	}
	return e, err
}
