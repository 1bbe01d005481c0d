package client

import (
	"cmp"
	"context"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// contentCache reads files. It caches their committed extents in each inode's contentState, and lays the
// pending changes over them.
type contentCache struct {
	cfg    *Config
	sess   *session.Session
	inodes *inodeTable

	readingAhead atomic.Int32 // blocks that readAhead is fetching
}

// load makes the file's committed extents known. On success it returns with in.mu held. The caller is
// admitted, so the lease lasts as long as the session.
func (cc *contentCache) load(ctx context.Context, in *inode) error {
	return cc.loadUntil(ctx, in, func(bool) bool { return in.content.loaded })
}

// loadUntil is load that fetches the extents until done, which runs under in.mu, returns true.
func (cc *contentCache) loadUntil(ctx context.Context, in *inode, done func(fetched bool) bool) (err error) {
	in.mu.Lock()
	epoch := cc.sess.Epoch()
	for fetched := false; err == nil && !done(fetched); {
		if in.content.loading {
			err = in.wait(ctx)
		} else {
			fetched, err = cc.refresh(ctx, in, epoch)
		}
	}
	if err != nil {
		in.mu.Unlock()
	}
	return err
}

// refresh replaces the cached extents with the leader's, unless those are outdated when they arrive. The
// caller has checked that no load is in progress and holds in.mu, which is released meanwhile.
func (cc *contentCache) refresh(ctx context.Context, in *inode, epoch uint64) (fetched bool, err error) {
	in.content.loading = true
	gen := in.generation
	in.mu.Unlock()
	base, err := cc.fetchExtents(session.UnlessRefused(ctx, in.purging), in.ino, epoch)
	in.mu.Lock()
	base = base.After(in.content.during) // applying them twice is harmless
	in.content.loading, in.content.during = false, nil
	in.changed()
	if err != nil {
		return false, err
	}
	if cc.sess.Epoch() != epoch || in.hold.Purging() {
		return false, session.LostError()
	}
	if in.generation != gen {
		return false, nil
	}
	in.content.extents, in.content.loaded = base, true
	return true, nil
}

// fetchExtents asks the leader for all extents. It fails when the session is lost, because the purge may be
// waiting for this request.
func (cc *contentCache) fetchExtents(ctx context.Context, ino ids.Inode, epoch uint64) (journal.Extents, error) {
	ctx, cancel := cc.sess.WithEpoch(ctx, epoch)
	defer cancel()
	var base journal.Extents
	size := 0
	for from := uint64(0); ; {
		if cc.sess.Epoch() != epoch {
			return nil, session.LostError()
		}
		r, s, err := session.Ask[server.ExtentsReply](ctx, cc.sess, server.MethodExtents, func(k server.Caller) any {
			return server.ExtentsRequest{Caller: k, Ino: ino, From: from}
		})
		if cc.sess.Epoch() != epoch || err == nil && s.Epoch != epoch {
			return nil, session.LostError()
		}
		if err != nil {
			return nil, err
		}
		if len(r.Extents) > 0 && r.Extents[0].Off < from { // since the last page, the leader has merged it with the preceding extent
			r.Extents[0] = r.Extents[0].Part(from, journal.Uncut)
		}
		base = append(base, r.Extents...)
		if !r.More || len(r.Extents) == 0 {
			return base, nil
		}
		for _, e := range r.Extents {
			from, size = e.Off+uint64(e.Len), size+entryBytes+len(e.Data)
		}
		if err := cc.cfg.checkPaged(size); err != nil {
			return nil, err
		}
	}
}

// blockHas reports whether the extent is a block's and covers [lo, hi).
func blockHas(e *meta.Extent, lo, hi uint64) bool {
	return e.Block != nil && e.Off <= lo && hi <= e.End()
}

// yieldAfter is how long a read that waits for a block may delay a recall. A longer delay could cost the session.
const yieldAfter = 3 * time.Second

// errLeaseLapsed says that the session was away during a read, so the cached size may not match the extents. The
// caller must be admitted again.
var errLeaseLapsed = errs.E(errs.IO, "read", "", "the file's lease has lapsed")

// awaitRead is readAt that waits for the nodes that store the blocks.
func (cc *contentCache) awaitRead(ctx context.Context, req vfs.Request, in *inode, off uint64, buf []byte) (n int, err error) {
	var recalled clock.Instant
	err = cc.sess.Retry(ctx, func() (err error) {
		if n, err = cc.readAt(ctx, req, in, off, buf); err == nil || !session.Retryable(err) {
			return err
		}
		in.mu.Lock()
		defer in.mu.Unlock()
		switch {
		case !in.hold.Recalled() || !cc.sess.Alive():
			recalled = 0
		case recalled == 0:
			recalled = clock.Now()
		case clock.Now().Sub(recalled) >= yieldAfter:
			return errs.E(errs.IO, "read", "", "another node needs the file: %v", err)
		}
		return err
	})
	return n, err
}

// readAt fills buf from off up to the file's end, or lends the data to the request. The caller is admitted.
func (cc *contentCache) readAt(ctx context.Context, req vfs.Request, in *inode, off uint64, buf []byte) (int, error) {
	if err := cc.load(ctx, in); err != nil {
		return 0, err
	}
	if in.hold.Purging() {
		in.mu.Unlock()
		return 0, session.LostError()
	}
	if in.hold.Mode() == server.None {
		in.mu.Unlock()
		return 0, errLeaseLapsed
	}
	epoch := in.hold.Epoch()
	size := in.attr.Size
	if off >= size {
		in.mu.Unlock()
		return 0, nil
	}
	buf = buf[:min(uint64(len(buf)), size-off)]
	end := off + uint64(len(buf))
	if req.FillsPages && !req.InProcess && in.hold.Pages.Filled(off, end) {
		in.saveBypasses(cc.cfg.Memory)
	}
	below, over := journal.Over(in.changes.Flushing, in.changes.Pending, off, end)
	i := in.content.extents.From(off)
	if below < end || i == len(in.content.extents) || !blockHas(&in.content.extents[i], off, end) {
		clear(buf)
	} // else one block fills it
	var pieces []piece
	for ; off < below && i < len(in.content.extents) && in.content.extents[i].Off < below; i++ {
		e := in.content.extents[i].Part(off, below)
		dst := buf[e.Off-off:][:e.Len]
		switch {
		case e.Data != nil:
			copy(dst, e.Data)
		case e.Block != nil:
			pieces = append(pieces, piece{*e.Block, e.From, dst, Place{in.ino, e.Off, in.content.extents[i].Len}})
		}
	}
	in.mu.Unlock()
	if len(pieces) > 0 { // purge waits for this request
		var cancel context.CancelFunc
		ctx, cancel = cc.sess.WithEpoch(ctx, epoch)
		defer cancel()
	}
	if failed, err := cc.readPieces(ctx, req, pieces, buf, len(over) == 0); err != nil {
		if cc.sess.Epoch() != epoch {
			return 0, session.LostError()
		}
		if cc.relocated(ctx, in, failed.name, failed.at.Off, failed.at.Off+uint64(len(failed.dst))) {
			return cc.readAt(ctx, req, in, off, buf)
		}
		return 0, err
	}
	for _, p := range over {
		copy(buf[p.Off-off:], p.Data)
	}
	return len(buf), nil
}

// Seek finds data or a hole.
func (c *Client) Seek(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, whence uint32) (uint64, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	in := c.inodes.get(ino)
	// Of what is committed and not changed since: flush first.
	if err := cmp.Or(c.kernel.launder(ctx, in, off), c.flusher.flush(ctx, req)); err != nil {
		return 0, err
	}
	var at uint64
	err := c.withContent(ctx, in, need{mode: server.Read}, func() (err error) {
		at, err = c.content.seek(ctx, in, off, whence)
		return err
	})
	return at, err
}

// seek is Seek for a caller that is admitted.
func (cc *contentCache) seek(ctx context.Context, in *inode, off uint64, whence uint32) (uint64, error) {
	const seekData, seekHole = 3, 4
	if err := cc.load(ctx, in); err != nil {
		return 0, err
	}
	defer in.mu.Unlock()
	if in.hold.Mode() == server.None {
		return 0, errLeaseLapsed
	}
	size := in.attr.Size
	if off >= size {
		return 0, syscall.ENXIO
	}
	if in.changes.Dirty() { // changed again, so treat the whole file as data
		if whence == seekData {
			return off, nil
		}
		return size, nil
	}
	at := off
	for i := in.content.extents.From(off); i < len(in.content.extents); i++ {
		e := &in.content.extents[i]
		if e.Off > at { // a hole at at
			if whence == seekHole {
				return at, nil
			}
			at = e.Off
		}
		if whence == seekData && !e.Hole() {
			return min(at, size), nil
		}
		if whence == seekHole && e.Hole() {
			return at, nil
		}
		at = e.Off + uint64(e.Len)
	}
	if whence == seekData {
		return 0, syscall.ENXIO
	}
	return min(at, size), nil
}

// Fallocate grows the file, or makes a hole in it.
func (c *Client) Fallocate(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off, length uint64, mode uint32) error {
	const keepSize, punchHole, zeroRange = 1, 2, 16
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	if err := c.handles.get(fh).check(); err != nil {
		return err
	}
	in := c.inodes.get(ino)
	end := off + length
	if length == 0 || end < off {
		return errs.Invalid.Err()
	}
	if end > meta.MaxFile {
		return errs.TooLarge.Err()
	}
	switch mode {
	case 0, keepSize:
		if err := c.writer.checkSpace(ctx, req, int(min(length, 1<<40))); err != nil {
			return err
		}
	case punchHole | keepSize, zeroRange, zeroRange | keepSize:
	default:
		return errs.NotSupported.Err()
	}
	ctx = c.backlog.unlessRefused(ctx, req)
	once, err := c.sess.SentBefore(ctx, req) // the previous process may have punched the hole
	if err != nil {
		return err
	}
	punch := mode&(punchHole|zeroRange) != 0
	var s session.State
	pending := false // the size or the mode changes too
	for again := true; again; {
		again = false
		if punch { // content pending there goes first, then the hole
			if err := c.flusher.flush(ctx, req); err != nil {
				return err
			}
		}
		err := c.writer.withinQuota(ctx, req, in, func() error {
			return c.writer.change(ctx, req, in, need{strip: true}, func(p *journal.Pending, _ *logEntry) error {
				if again = punch && !(p.Empty() && in.changes.Flushing == nil); again {
					return errs.Busy.Err()
				}
				s, _ = c.sess.Current()
				if punch {
					c.flusher.holes.Add(1)
				}
				if once.Seq != 0 || in.changedBefore(req) {
					return nil
				}
				if !punch {
					if err := c.writer.checkQuota(in, p, off, length); err != nil {
						return err
					}
				}
				if req.Uid != 0 {
					in.killPriv(p, req)
				}
				if !punch {
					c.backlog.events.note(change.Modify, in, fromKernel(req))
				}
				grows := mode&keepSize == 0 && end > in.attr.Size
				if grows {
					in.attr.Size = end
				}
				if pending = !punch || grows || !p.Empty(); pending { // otherwise the hole alone sets the times
					p.Grown = true
					in.modify(now())
				}
				return nil
			})
		})
		if err != nil && !again {
			return err
		}
	}
	defer in.done()
	if !punch {
		return nil
	}
	defer c.flusher.holes.Add(-1)
	if pending { // flushed after the hole, it would set the times back
		if err := c.flusher.flushIn(ctx, req, s); err != nil {
			return err
		}
	}
	r, _, _, err := c.sess.Apply(ctx, req, s, []meta.Op{{Kind: meta.OpPunch, Ino: ino, Off: off, Len: length, Time: now()}}, session.Options{Record: true, Resent: once})
	if err != nil {
		return err
	}
	if err := result(meta.OpPunch, &r.Results[0]); err != nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.generation++
	if once.Seq != 0 { // others may have written there since it was made
		in.content.extents, in.content.loaded = nil, false
	} else if in.content.loaded {
		in.content.extents = in.content.extents.Without(off, end)
	}
	if a := r.Results[0].AttrOf(ino); a != nil && a.Version > in.attr.Version {
		in.attr.Ctime, in.attr.Alloc, in.attr.Version = max(in.attr.Ctime, a.Ctime), a.Alloc, a.Version
		if in.attr.Mtime = a.Mtime; in.changes.Dirty() { // a mapping was written back meanwhile
			in.attr.Mtime = in.attr.Ctime
		}
	}
	c.backlog.events.note(change.Modify, in, fromKernel(req))
	return nil
}
