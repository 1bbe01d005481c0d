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
	"github.com/unum-os/unum/internal/fs/sparse"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// contentCache reads files. It caches ranges of their committed extents in each inode's contentState, and lays the
// pending changes over them.
type contentCache struct {
	cfg    *Config
	sess   *session.Session
	inodes *inodeTable

	streams          blockrange.Streams
	readingAhead     atomic.Int32 // blocks that readAhead is fetching
	behind           inodeSet     // files for catchUp
	trimAt, keepUpTo int          // tests set them to replace fileExtentsUpTo and keptFileUpTo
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
	if err := cc.load(ctx, in, off, off+uint64(len(buf))); err != nil {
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
	var pieces []piece
	filled := uint64(0) // of buf
	for whole := range in.content.extents.Range(off, below) {
		e := whole.Part(off, below)
		clear(buf[filled : e.Off-off])
		dst := buf[e.Off-off:][:e.Len]
		if filled = e.End() - off; e.Block != nil {
			pieces = append(pieces, piece{*e.Block, e.From, dst, Place{in.ino, e.Off, whole.Len}})
		} else {
			clear(dst[copy(dst, e.Data):])
		}
	}
	clear(buf[filled:])
	in.mu.Unlock()
	if len(pieces) > 0 { // purge waits for this request
		var cancel context.CancelFunc
		ctx, cancel = cc.sess.WithEpoch(ctx, epoch)
		defer cancel()
	}
	if failed, err := cc.readPieces(ctx, req, pieces, buf, cc.streams.Classify(in.ino, off, end, size), len(over) == 0); err != nil {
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
		in.mu.Lock()
		size := in.attr.Size
		in.mu.Unlock()
		at, err = sparse.Seek(off, size, whence, func(off uint64, whence uint32) (uint64, error) { return c.content.seek(ctx, in, off, whence) })
		return err
	})
	return at, err
}

// seek is Seek to the byte, for a caller that is admitted.
func (cc *contentCache) seek(ctx context.Context, in *inode, off uint64, whence uint32) (uint64, error) {
	const seekHole = 4
	hole := whence == seekHole
	in.mu.Lock()
	defer in.mu.Unlock()
	for at, generation := off, in.generation; ; {
		size := in.attr.Size
		switch {
		case in.hold.Purging():
			return 0, session.LostError()
		case in.hold.Mode() == server.None:
			return 0, errLeaseLapsed
		case off >= size:
			return 0, syscall.ENXIO
		case in.changes.Dirty(), // changed again, so treat the whole file as data
			in.attr.Alloc == size && !in.content.extents.Empty() && !in.content.extents.Complete(): // no further page has a hole
			if hole {
				return size, nil
			}
			return off, nil
		case in.generation != generation: // the earlier pages may be of another version
			at, generation = off, in.generation
		}
		var found bool
		switch at, found = in.content.extents.Find(at, hole); {
		case at >= size && !hole:
			return 0, syscall.ENXIO
		case at >= size || found:
			return min(at, size), nil
		}
		if err := cc.loadLocked(ctx, in, at, at+1); err != nil {
			return 0, err
		}
	}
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
					in.modify(c.cfg.stamp())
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
	ops := []meta.Op{{Kind: meta.OpPunch, Ino: ino, Off: off, Len: length, Time: c.cfg.stamp()}}
	r, _, _, err := c.sess.Apply(ctx, req, s, ops, session.Options{Record: true, Resent: once})
	if err != nil {
		return err
	}
	if err := result(meta.OpPunch, &r.Results[0]); err != nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if once.Seq != 0 { // others may have written there since it was made
		in.dropContent()
	} else {
		in.content.apply(ops)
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
