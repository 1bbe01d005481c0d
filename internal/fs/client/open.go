package client

import (
	"context"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const accMode = syscall.O_ACCMODE

// Open opens a file; for writing, under a write lease from the start.
func (c *Client) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	in := c.inodes.get(ino)
	if req.InProcess && flags&accMode == syscall.O_RDONLY { // the reader's attributes must show writes to mappings
		if err := c.kernel.launder(vfs.WithAllPages(ctx), in, 0); err != nil {
			return vfs.Opened{}, err
		}
	}
	return c.open(ctx, req, in, flags, killPriv)
}

func (c *Client) open(ctx context.Context, req vfs.Request, in *inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	c.undelivered(req)
	in.mu.Lock()
	if err := in.awaitClosed(ctx); err != nil {
		in.mu.Unlock()
		return vfs.Opened{}, err
	}
	if in.dead { // another program has removed it since it was found
		in.mu.Unlock()
		return vfs.Opened{}, errs.NotFound.Err()
	}
	in.open.count++ // before the lease is acquired, so that a concurrent recall reports the open
	in.open.run.opening(req, flags, 1)
	in.mu.Unlock()
	writer := false
	defer func() {
		in.mu.Lock()
		defer in.mu.Unlock()
		if in.open.run.opening(req, flags, -1); writer {
			in.open.run.ended++
		}
	}()
	writes, cut := flags&accMode != syscall.O_RDONLY, flags&syscall.O_TRUNC != 0
	n := need{mode: server.Read, open: true, once: true}
	if writes || cut {
		n = need{mode: server.Write, open: true}
	}
	err := c.leases.ensureOpen(ctx, in, n, func() {
		if writer = writes; writer {
			in.hold.Pages.OpenWriter()
			in.open.run.begun++
		}
	})
	if err == nil && (writes || cut) {
		err = c.refuseRunning(ctx, req, in)
	} else if err == nil && flags&vfs.OpenExec != 0 {
		err = c.refuseWritten(ctx, in)
	}
	if err == nil && writes {
		var overstated bool
		if overstated, err = in.awaitOverstated(ctx); err == nil && overstated && !cut && !req.InProcess && !req.Reentrant() {
			c.kernel.correctSize(ctx, in)
		}
	}
	if err == nil && cut {
		err = c.writer.change(ctx, req, in, need{strip: true}, func(p *journal.Pending, done *logEntry) error {
			if in.changedBefore(req) {
				return nil
			}
			if killPriv {
				in.killPriv(p, req)
			}
			in.cutTo(p, done, 0, c.cfg.stamp())
			c.backlog.events.note(change.Modify, in, fromKernel(req))
			return nil
		})
		if err == nil {
			in.done()
		}
	}
	if err != nil {
		c.leases.closeInode(in, writer, nil)
		return vfs.Opened{}, err
	}
	in.mu.Lock()
	paged := in.hold.Pages.Paged()
	if writes && !in.content.extents.Empty() {
		c.content.keepExtents(in)
	}
	in.mu.Unlock()
	if paged && flags&accMode != syscall.O_WRONLY && c.flusher.atimes.touch(in, flags) { // no read of these pages will be seen
		if err := c.kernel.invalidate(in, -1, 0); err != nil {
			c.cfg.Log.Warn("the kernel may report a stale access time", "inode", uint64(in.ino), "err", err)
		}
	}
	return c.newHandle(req, req.Pid, in, flags, 0), nil
}

// ensureOpen is ensure for an inode that the caller has counted as open. After it, the volume keeps a file until
// the last close. It may fail after it has called admit.
//
// A removal keeps a file only for the sessions that have it open at that moment, so a later opener must ask. A
// lease is not enough, because freeing an orphan recalls none.
func (lh *leaseHolder) ensureOpen(ctx context.Context, in *inode, n need, admit func()) error {
	var orphan bool
	once, err := lh.ensure(ctx, in, n, func() {
		orphan = in.attr.Nlink == 0 && in.changes.Names() == 0 // judgeRemoved covers a pending removal
		admit()
	})
	if err != nil {
		return err
	}
	if once != nil {
		orphan = once.Nlink == 0
	}
	in.mu.Lock()
	in.open.kept = in.open.kept || !orphan
	ask := !in.open.kept && !in.isDir()
	in.mu.Unlock()
	if !ask {
		return nil
	}
	_, release, err := lh.keepOpen(ctx, in)
	release()
	return err
}

// newHandle makes a handle; kind is 0, or handleDir.
func (c *Client) newHandle(req vfs.Request, opener uint32, in *inode, flags uint32, kind uint64) vfs.Opened {

	past := Direct(flags)
	if kind == 0 {
		in.mu.Lock()
		switch {
		case flags&accMode == syscall.O_RDWR:
			in.hold.Pages.SetMapped(true)
			in.awaitStored(req) // or the copy could overwrite a dirty page
		case flags&accMode == syscall.O_RDONLY:
			k := c.kernel.mount.Load()
			past = in.kernel.appended != 0 && clock.Now().Sub(in.kernel.appended) < appendedFor && k != nil && (*k).MapsDirect()
		}
		if past && flags&syscall.O_APPEND != 0 {
			in.kernel.appended = clock.Now()
		}
		in.mu.Unlock()
	}
	fh := c.handles.add(req, opener, in, flags, kind)
	if past {
		c.handles.get(fh).direct.Store(true)
	}
	return vfs.Opened{Handle: fh, Direct: past, KeepCache: true}
}

// appendedFor is how long local readers bypass the page cache after an append. Each append would otherwise wait
// for readers that may hold the last page (see paddingGuard in fusefs).
const appendedFor = 10 * time.Minute

// Direct reports whether writes through a handle with these flags bypass the page cache. Appends must use the
// file's true end, not the kernel's cached size. Also, a write through the page cache is visible there before the
// client receives it, so a local program could read data that is ordered after another node's write. Handles that
// can also read or map the file need the page cache.
func Direct(flags uint32) bool {
	return flags&accMode == syscall.O_WRONLY || flags&syscall.O_APPEND != 0 && flags&accMode != syscall.O_RDONLY
}

// openLost opens what does not exist any more: all that is done with it fails.
func (c *Client) openLost(req vfs.Request, in *inode, flags uint32) vfs.Opened {
	in.mu.Lock()
	in.open.count++
	if flags&accMode != syscall.O_RDONLY {
		in.hold.Pages.OpenWriter()
	}
	in.mu.Unlock()
	o := c.newHandle(req, req.Pid, in, flags, 0)
	c.handles.get(o.Handle).lose()
	return o
}

// closeInode decrements the inode's open count and reports the last close to the leader. The handle's slot,
// if any, is freed after that.
func (lh *leaseHolder) closeInode(in *inode, writer bool, slot *fusefs.Slot) {
	in.mu.Lock()
	in.open.count--
	if writer {
		in.hold.Pages.CloseWriter()
	}
	if in.open.count == 0 {
		in.hold.Pages.SetMapped(false)
		in.open.kept = false
	}
	if in.open.count > 0 || !in.open.reported {
		in.mu.Unlock()
		lh.cfg.Memory.Free(slot)
		return
	}
	in.open.reported = false
	epoch := lh.sess.Epoch()
	if in.hold.Epoch() != 0 && in.hold.Epoch() != epoch {
		in.mu.Unlock() // the session in which it was noted is over
		lh.cfg.Memory.Free(slot)
		return
	}
	done, at := make(chan struct{}), clock.Now()
	in.open.closing = done
	in.mu.Unlock()
	go func() {
		ctx, cancel := lh.sess.Bounded(context.Background())
		defer cancel()
		// What is pending on it must not come after its end.
		err := lh.flusher.flush(ctx, vfs.Request{})
		if lh.sess.Epoch() == epoch {
			_, _, aerr := session.Ask[server.Empty](ctx, lh.sess, server.MethodClosed, func(k server.Caller) any {
				return server.ClosedRequest{Caller: k, Inos: []ids.Inode{in.ino}, Acked: lh.sess.Acked(), At: at}
			})
			err = aerr
		}
		if err != nil {
			lh.cfg.Log.Warn("cannot report a closed file to the leader", "inode", uint64(in.ino), "err", err)
		}
		lh.cfg.Memory.Free(slot)
		in.mu.Lock()
		in.open.closing = nil
		in.mu.Unlock()
		close(done)
	}()
}

// Release ends a handle.
func (c *Client) Release(ino ids.Inode, fh, owner uint64, flocked bool) {
	c.backlog.attributeClose(c.handles.get(fh))
	flocker := owner
	if h := c.handles.get(fh); h != nil {
		if !flocked { // the newest kernels omit the flag if the request has failed, but the leader may have granted it
			flocker = h.savedFlocker()
			flocked = flocker != 0
		}
		if flocked {
			defer c.locks.BeginRelease(lockable{h.in})()
		}
	}
	h := c.handles.remove(fh)
	if h == nil {
		return
	}
	c.locks.Release(lockable{h.in}, fh, flocker, flocked, h.close) // after close, the next process ignores a repeated release
	local := h.slot[handleFlags].Load()&handleInProcess == 0
	if h.writes() && (local || owner != change.Transient) && h.check() == nil { // otherwise the file may be incomplete
		h.in.mu.Lock()
		c.backlog.events.note(change.Close, h.in, local)
		h.in.mu.Unlock()
	}
	c.writer.noteClose(h.in)
	c.leases.closeInode(h.in, h.writes(), h.slot)
}

// Flush is close: it reports what was lost, and ends the process's locks.
func (c *Client) Flush(ctx context.Context, req vfs.Request, ino ids.Inode, fh, owner uint64) error {
	h := c.handles.get(fh)
	if h != nil {
		c.locks.Close(req, lockable{h.in}, &h.locks, owner)
	}
	return h.closeError()
}

// Read reads content under a lease.
func (c *Client) Read(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, buf []byte) (int, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	in, h := c.inodes.get(ino), c.handles.get(fh)
	if err := h.check(); err != nil {
		return 0, err
	}
	if req.InProcess && h != nil { // the kernel does this for programs
		if err := c.kernel.launderRange(vfs.WithAllPages(ctx), in, off, len(buf)); err != nil {
			return 0, err
		}
	}
	if h != nil && (req.InProcess || h.direct.Load()) { // the kernel reads ahead only into its page cache
		c.content.readAhead(h, off, len(buf))
	}
	to := off + uint64(len(buf)) // through a handle without pages too: a mapping of it has them
	if !req.InProcess {
		defer in.endRead(in.beginRead(off, to))
	}
	for {
		var end, sized bool
		if _, err := c.leases.ensure(ctx, in, need{mode: server.Read, content: true, read: to}, func() { end, sized = in.atEnd(to), in.kernel.sized }); err != nil {
			return 0, err
		}
		if !sized && !req.InProcess && !req.Reentrant() {
			c.kernel.correctSize(ctx, in)
		}
		if h != nil {
			c.flusher.atimes.touch(in, h.flags)
		}
		n, err := c.content.awaitRead(ctx, req, in, off, buf)
		if err != errLeaseLapsed {
			in.useUntilReplied(end)
			return n, err
		}
		in.mu.Lock()
		in.hold.Replying(end) // together, these end the admission
		in.hold.Replied(end)
		in.changed()
		in.mu.Unlock()
	}
}

// reportOpen tells the leader of a new session which inodes are open, so that it keeps them if they are
// removed.
func (lh *leaseHolder) reportOpen(ctx context.Context) {
	open := lh.handles.all()
	ctx, cancel := lh.sess.Bounded(ctx)
	defer cancel()
	for _, h := range open {
		in := h.in
		in.mu.Lock()
		closed := in.open.count == 0
		if !closed {
			in.open.count++ // defers the report of a concurrent close to this function
		}
		in.mu.Unlock()
		if closed {
			continue
		}
		if err := lh.ensureOpen(ctx, in, need{mode: server.Read, open: true, once: true}, func() {}); err != nil {
			lh.cfg.Log.Warn("cannot report an open file to the leader", "inode", uint64(in.ino), "err", err)
		}
		lh.closeInode(in, false, nil)
	}
}
