package client

import (
	"context"
	"math/rand/v2"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// fileWriter changes the content and attributes of files, within the limits of space, quota and backlog.
type fileWriter struct {
	cfg      *Config
	sess     *session.Session
	backlog  *backlog
	kernel   *kernelCache
	content  *contentCache
	flusher  *flusher
	leases   *leaseHolder
	recovery *lossRecovery
	usage    *quotaUsage
	pages    pageRoom

	removed      atomic.Int64 // the clock.Instant at which a local program last removed a name; see checkSpace
	pagesRefused atomic.Int64 // the clock.Instant at which mapped pages last waited for space in vain
	droppedPages atomic.Bool  // mapped pages have been refused, so files may be damaged
}

// ctimeStep is the least number of nanoseconds by which a change advances the ctime. The volume adds one for each
// operation of a flush, and must not overtake the ctime that programs here have seen.
const ctimeStep = 16

// touch stamps a change of attributes. The caller holds in.mu.
func (in *inode) touch(t int64) {
	if least := in.attr.Ctime + ctimeStep; t < least { // this clock is behind, and another node's may be too
		t = least + rand.Int64N(ctimeStep*ctimeStep)
	}
	in.attr.Ctime = t
}

// modify stamps a change of content. The caller holds in.mu.
func (in *inode) modify(t int64) {
	in.touch(t)
	in.attr.Mtime = in.attr.Ctime
}

// change changes a file under its write lease. It calls f with backlog.cut shared and in.mu held; f may
// change the attributes and p, and describes content changes in done. After success the caller ends the
// admission, with inode.done or through Replied.
func (fw *fileWriter) change(ctx context.Context, req vfs.Request, in *inode, n need, f func(p *journal.Pending, done *logEntry) error) error {
	n.mode, n.content = server.Write, true
	began := fw.sess.Losses()
	if fw.cfg.User != nil && (n.strip || n.launder) {
		f = fw.cfg.unprivileged(in, f)
	}
	// The pending changes must fit into one log entry. Pages written back from a mapping must not wait for a
	// session. The kernel chooses their order anyway, so they may span several entries.
	for !n.launder && (fw.backlog.cost.Load() > maxRecord || fw.backlog.log.Size() > maxLog) {
		if err := fw.makeRoom(ctx, req); err != nil {
			return err
		}
	}
	for flushed := false; ; flushed = true {
		var s session.State
		caps := false
		if _, err := fw.leases.ensure(ctx, in, n, func() {
			s, _ = fw.sess.Current()
			caps = n.strip && in.xattr.caps
		}); err != nil {
			return err
		}
		if !caps {
			break
		}
		if flushed {
			if err := fw.stripCaps(ctx, req, in, s); err != nil {
				in.done()
				return err
			}
			break
		}
		in.done()
		if err := fw.makeRoom(ctx, req); err != nil { // earlier changes go first
			return err
		}
	}
	in.beginChange(req)
	defer in.endChange()
	over, err := fw.kernel.grow(ctx, in, n.end)
	if err != nil {
		in.done()
		return err
	}
	defer over()
	author := fw.cfg.authors.Of(req.Pid)
	fw.backlog.cut.RLock()
	in.mu.Lock()
	if in.hold.Purging() || author.Check() != nil || !n.launder && fw.backlog.harmedSince(author, began) {
		in.hold.Done()
		in.changed()
		in.mu.Unlock()
		fw.backlog.cut.RUnlock()
		return session.LostError()
	}
	if n.launder { // see handle.use
		author = nil
	}
	before := in.attr.Size
	if err = fw.backlog.changeFile(req, author, in, f); err != nil {
		in.hold.Done()
		in.changed()
	} else if p := in.changes.Pending; p != nil && p.Grown && (!in.content.extents.Empty() || min(in.attr.Alloc, p.Cut) > keptUnread) {
		fw.content.keepExtents(in)
	}
	if in.attr.Size < before && fw.droppedPages.Load() {
		fw.cfg.totals.refused.drop(in, in.attr.Size, journal.Uncut)
	}
	if req.InProcess { // the kernel has not seen this change, so it must adopt the next attributes
		in.kernel.sized, in.kernel.rights, in.kernel.keeps = false, rights{}, 0
	}
	in.mu.Unlock()
	fw.backlog.cut.RUnlock()
	return err
}

// stripCaps removes a file's capabilities. The caller stays admitted, because the kernel may have locked a
// page for its request, which would block a revocation.
func (fw *fileWriter) stripCaps(ctx context.Context, req vfs.Request, in *inode, s session.State) error {
	op := meta.Op{Kind: meta.OpRemoveXattr, Ino: in.ino, Name: meta.Capabilities, Mask: meta.KillPriv, Time: fw.cfg.stamp()}
	r, _, _, err := fw.sess.Apply(ctx, req, s, []meta.Op{op}, session.Options{})
	if err == nil {
		err = result(op.Kind, &r.Results[0])
	}
	if err != nil && !errs.Has(err, errs.NoData) {
		return err
	}
	in.mu.Lock()
	in.xattr.caps = false
	in.xattr.set(nil, nil)
	if a := r.Results[0].AttrOf(in.ino); a != nil {
		in.attr.Version = a.Version
	}
	in.mu.Unlock()
	return nil
}

// cutTo changes the size. The caller holds in.mu.
func (in *inode) cutTo(p *journal.Pending, done *logEntry, size uint64, t int64) {
	if size < in.attr.Size {
		p.Truncate(size)
		done.Cut = size
		in.hold.Pages.Truncated()
	}
	if size == 0 && in.damaged { // truncation makes the lost changes irrelevant
		in.damaged = false
		in.save()
	}
	p.Grown = true
	in.attr.Size = size
	in.modify(t)
}

// killPriv clears the set-ID bits as an unprivileged write does. The caller holds in.mu.
func (in *inode) killPriv(p *journal.Pending, by vfs.Request) {
	if m := meta.ModeAfterWrite(in.attr.Mode, in.attr.Gid, by.KeepsSetgid); m != in.attr.Mode {
		in.attr.Mode = m
		p.Set |= meta.SetMode
	}
}

// now is the time an operation is stamped with.
func now() int64 { return clock.Cluster().UnixNano() }

// stamp returns the time for a change in the volume.
func (c *Config) stamp() int64 {
	if c.Time == nil {
		return now()
	}
	return c.Time().UnixNano()
}
