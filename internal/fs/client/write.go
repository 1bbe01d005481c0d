package client

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// heldBack is how often a throttled reply checks whether it may be sent.
const heldBack = 10 * time.Millisecond

// Write changes content under a write lease. The change is pending when Write returns, unless it must be
// synchronous and no Fsync will follow, or the file's extents are still being loaded (see partlyKept).
func (c *Client) Write(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	in, h := c.inodes.get(ino), c.handles.get(fh)
	if err := h.check(); err != nil && !(w.FromCache && in.purging()) { // otherwise the page is quarantined with the handle's lost changes
		return 0, err
	}
	if off+uint64(len(data)) > meta.MaxFile {
		return 0, errs.TooLarge.Err()
	}
	if w.FromCache {
		n, refused, err := c.writer.writeBack(ctx, req, in, off, data, w)
		if refused {
			c.refusePages(in, err)
			c.writer.keepRefused(in, fh, off, data, err)
		}
		return n, err
	}
	ctx = c.backlog.unlessRefused(ctx, req)
	var call *appendCall
	if w.Append {
		var err error
		if call, err = c.kernel.beginAppend(ctx, req, in, off, len(data)); err != nil {
			return 0, err
		}
		defer call.endPart(in)
	}
	if err := c.writer.checkSpaceIn(ctx, req, in, len(data)); err != nil {
		return 0, err
	}
	if err := c.writer.awaitStoring(ctx, off, len(data)); err != nil {
		return 0, err
	}
	var s session.State
	n := need{strip: true}
	past := h != nil && Direct(h.flags)
	switch {
	case !past: // the kernel has locked the pages, and trusts only its own size
	case w.Append:
		n.end = meta.MaxFile
	default:
		n.end = off + uint64(len(data))
	}
	var older *bypass
	attempt := func(admit func() error) error {
		return c.writer.change(ctx, req, in, n, func(p *journal.Pending, done *logEntry) error {
			s, _ = c.sess.Current()
			if in.changedBefore(req) {
				return nil
			}
			if h.check() != nil { // a refusal may have come meanwhile, and an asynchronous write may outlive its thread
				return session.LostError()
			}
			if err := admit(); err != nil {
				return err
			}
			if w.Append {
				off = in.attr.Size
			}
			if err := call.placePart(in, len(data)); err != nil {
				return err
			}
			if err := c.writer.checkQuota(in, p, off, uint64(len(data))); err != nil {
				return err
			}
			if w.Append {
				in.kernel.appended = clock.Now()
			}
			if !past {
				in.hold.Pages.SetPaged(true)
			} else if len(data) > 0 && in.hold.MayBeUndone(off, in.attr.Size) {
				older = c.kernel.beginBypass(in, off, off+uint64(len(data)))
			}
			if off < in.attr.Size {
				c.backlog.attributeChange(c.cfg.authors.Of(req.Pid), ino, true)
			}
			c.writer.put(req, in, p, done, off, data, w)
			c.flusher.storeAhead(s, in, p, off, off+uint64(len(data)))
			return nil
		})
	}
	err := c.writer.withinQuota(ctx, req, in, func() error { return c.writer.paced(ctx, in, len(data), attempt) })
	if err != nil {
		return 0, err
	}
	if !w.Sync && c.flusher.streams() && 2*c.backlog.uncut.Load() >= max(c.backlog.limit.Load(), 2*syncedBatch) {
		c.backlog.hurry() // the writer fills the other half meanwhile
	}
	if past {
		c.kernel.invalidateBypassed(ctx, in, off, len(data), older)
	}
	in.useUntilReplied(false)
	if w.Sync && past {
		others, err := c.syncFile(ctx, req, s, in)
		if c.count.othersBytes.Observe(float64(others)); err != nil {
			return 0, err
		}
		if err := h.check(); err != nil { // a refusal may have withdrawn the write
			return 0, err
		}
	} else if !w.Sync && !w.Unrecorded {
		if err := c.commitIfPartlyKept(ctx, req, s, in, off, len(data)); err != nil {
			return 0, err
		}
	}
	return len(data), nil
}

// commitIfPartlyKept commits a write of n bytes if contentState.partlyKept requires that. It fails only if the session
// is lost. After any other error the write stays pending, and a program that repeated it might append twice.
func (c *Client) commitIfPartlyKept(ctx context.Context, req vfs.Request, s session.State, in *inode, off uint64, n int) error {
	in.mu.Lock()
	partly := in.content.partlyKept()
	in.mu.Unlock()
	if !partly || n == 0 {
		return nil
	}
	if !req.InProcess { // the kernel may have locked these pages, so an invalidation in an outage must go around them
		defer in.endRead(in.beginRead(off, off+uint64(n)))
	}
	if _, err := c.flusher.sync(ctx, req, s); err != nil && c.sess.Epoch() != s.Epoch {
		return session.LostError()
	}
	return nil
}

// put adds data to the pending changes. It runs inside change.
func (fw *fileWriter) put(req vfs.Request, in *inode, p *journal.Pending, done *logEntry, off uint64, data []byte, w vfs.WriteInfo) {
	kept, stays := fw.backlog.reserveEntry(done, off, data)
	p.Write(off, kept, stays)
	if fw.droppedPages.Load() { // refused pages must not cover newer data when they are restored
		fw.cfg.totals.refused.drop(in, off, off+uint64(len(data)))
	}
	in.changes.NoteWrite(len(data))
	in.attr.Size = max(in.attr.Size, off+uint64(len(data)))
	in.modify(fw.cfg.stamp())
	in.kernel.keeps = in.attr.Size / perAnswer
	if w.KillPriv {
		in.killPriv(p, req)
	}
	fw.backlog.events.note(change.Modify, in, fromKernel(req))
}

// writeBack accepts dirty pages of a mapping. refused says that they were not accepted for lack of space or quota.
func (fw *fileWriter) writeBack(ctx context.Context, req vfs.Request, in *inode, off uint64, data []byte, w vfs.WriteInfo) (n int, refused bool, err error) {
	settle, refusal := fw.admitPages(ctx, in, off, uint64(len(data)))
	defer settle()
	var s session.State
	all := len(data)
	for {
		err := fw.change(ctx, req, in, need{launder: true}, func(p *journal.Pending, done *logEntry) error {
			s, _ = fw.sess.Current()
			if in.changedBefore(req) {
				data = nil
				return nil
			}
			from, to := in.hold.Pages.Current(off, off+uint64(len(data)))
			if done.partial = to < off+uint64(len(data)); from < to {
				if refusal != nil {
					return refusal
				}
				fw.put(req, in, p, done, from, data[from-off:to-off], w)
			}
			in.hold.Pages.SetPaged(true)
			off, data = to, data[to-off:]
			return nil
		})
		if err != nil {
			if err != refusal && !fw.recovery.keepLate(in, off, data) {
				fw.cfg.Log.Error("a write through a memory mapping was dropped", "inode", uint64(in.ino), "bytes", len(data), "err", err)
			}
			return 0, err == refusal, err
		}
		if len(data) == 0 {
			break
		}
		in.done()
	}
	settle()
	fw.throttle(ctx, in, s)
	in.useUntilReplied(false)
	return all, false, nil
}

// throttle delays the reply to a page write-back while the backlog or the batch is full, which slows the programs that
// dirty pages. It does not if a revocation, a purge or an unmount is waiting for the pages.
func (fw *fileWriter) throttle(ctx context.Context, in *inode, s session.State) {
	wanted := func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		k := fw.kernel.mount.Load()
		return in.hold.Revoking() || in.hold.Purging() || k != nil && (*k).Ending()
	}
	for (fw.backlog.full() || fw.overfills(in.ino, 0, 0)) && !wanted() && fw.sess.Epoch() == s.Epoch && ctx.Err() == nil {
		fw.backlog.hurry()
		clock.Sleep(ctx, heldBack)
	}
}

// useUntilReplied hands an admission over to Replied; end says that it has read the page with the file's end.
func (in *inode) useUntilReplied(end bool) {
	in.mu.Lock()
	in.hold.Replying(end)
	in.mu.Unlock()
}

// Replied ends the admission of a read or write.
func (c *Client) Replied(op vfs.Op, ino ids.Inode) {
	if op != vfs.OpRead && op != vfs.OpWrite {
		return
	}
	in := c.inodes.get(ino)
	in.mu.Lock()
	in.hold.Replied(op == vfs.OpRead)
	in.changed()
	in.mu.Unlock()
}
