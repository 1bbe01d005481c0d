package client

import (
	"context"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// unknownHoles says that a change fits into the quota only if it overwrites data, and the extents of its range are
// not known.
type unknownHoles journal.Range

func (unknownHoles) Error() string { return "the quota is used up, and the file may have a hole here" }

// checkQuota counts new content against the quotas; overwriting is always allowed. p is the file's pending changes.
// The caller holds in.mu, and runs in withinQuota.
func (fw *fileWriter) checkQuota(in *inode, p *journal.Pending, off, n uint64) error {
	limits := fw.cfg.limits()
	if limits.None() {
		return nil
	}
	admit := func(bytes uint64) error {
		return fw.usage.admit(limits, in.attr.Uid, quota.Amount{Bytes: bytes}, quota.Amount{Bytes: bytes}, true)
	}
	if max(in.attr.Alloc, uint64(p.Bytes())) >= in.attr.Size || off >= in.attr.Size { // no holes here; the two may overlap
		return admit(min(n, off+n-min(off+n, in.attr.Size)))
	}
	err := admit(n)
	if miss, _ := err.(*quotaMiss); miss == nil || miss.refusal == nil {
		return err
	}
	if !in.knowsExtents(off, off+n) {
		return unknownHoles{off, off + n}
	}
	return admit(n - in.committed(p, off, off+n))
}

// admitOwner counts a file against the quota of its next owner.
func (fw *fileWriter) admitOwner(ctx context.Context, req vfs.Request, ino ids.Inode, uid uint32) error {
	limits := fw.cfg.limits()
	if limits.Of(uid).IsZero() || ino == ino.Volume().Root() {
		return nil
	}
	return fw.withinQuota(ctx, req, nil, func() error {
		pending := uint64(fw.backlog.bytes.Load()) // Alloc may lack some
		e, err := fw.leases.getAttr(ctx, req, ino)
		if err != nil || e.Attr.Uid == uid {
			return err
		}
		file := quota.Amount{Files: 1}
		if e.Attr.Mode&syscall.S_IFMT == syscall.S_IFREG {
			file.Bytes = min(e.Attr.Size, e.Attr.Alloc+pending)
		}
		return fw.usage.admit(limits, uid, quota.Amount{}, file, true)
	})
}

// committed returns how many bytes of [off, end) are committed data that no pending truncation removes.
func (in *inode) committed(p *journal.Pending, off, end uint64) (n uint64) {
	if end = min(end, p.Cut); in.changes.Flushing != nil {
		end = min(end, in.changes.Flushing.Cut)
	}
	for e := range in.content.extents.Range(off, end) {
		n += uint64(e.Part(off, end).Len)
	}
	return n
}

// removedWithin is how long a write at a full quota or disk waits for the space of files that were just removed.
// The removals must be flushed, and the kernel must forget the files.
const removedWithin = time.Second

// noteClose counts the closing of a removed file as a removal, because its space returns only then. It also ends the
// wait of refused pages.
func (fw *fileWriter) noteClose(in *inode) {
	fw.saveUnmapped(in)
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.attr.Nlink == 0 {
		fw.removed.Store(int64(clock.Now()))
	}
}

// withinQuota attempts a change that asks quotaUsage, and fetches what that lacks. If a quota refuses the change, it
// flushes and retries for a short time. A series of refusals, as tar causes, waits only once unless files are removed
// meanwhile. in is the file, if the attempt calls checkQuota.
func (fw *fileWriter) withinQuota(ctx context.Context, req vfs.Request, in *inode, attempt func() error) error {
	var refused time.Time // first
	var series bool
	for {
		err := attempt()
		miss, _ := err.(*quotaMiss)
		switch r, unknown := err.(unknownHoles); {
		case unknown:
			if err := fw.loadExtents(ctx, in, r.Lo, r.Hi); err != nil {
				return err
			}
			continue
		case miss == nil:
			return err
		case miss.refusal == nil:
			if err := fw.usage.refresh(ctx, fw.usage.mark(miss.uid), false); err != nil {
				return err
			}
			continue
		case refused.IsZero():
			refused, series = time.Now(), fw.usage.justRefused(miss.uid)
		case series && clock.Now().Sub(clock.Instant(fw.removed.Load())) >= removedWithin,
			time.Since(refused) >= removedWithin, !clock.Sleep(ctx, removedWithin/20):
			fw.usage.noteRefusal(miss.uid)
			return miss.refusal
		}
		mark := fw.usage.mark(miss.uid)
		if err := fw.makeRoom(ctx, req); err != nil {
			return err
		}
		fw.usage.refresh(ctx, mark, true)
	}
}

func (fw *fileWriter) loadExtents(ctx context.Context, in *inode, off, end uint64) error {
	if _, err := fw.leases.ensure(ctx, in, need{mode: server.Write, content: true}, nil); err != nil {
		return err
	}
	defer in.done()
	err := fw.content.load(ctx, in, off, end)
	if err == nil {
		in.mu.Unlock()
	}
	return err
}

// checkGrowth returns the error that the quotas would give a write that adds n bytes to a file.
func (fw *fileWriter) checkGrowth(ctx context.Context, ino ids.Inode, n uint64) error {
	limits, uid := fw.cfg.limits(), uint32(0)
	if limits.PerUser() {
		e, err := fw.leases.getAttr(ctx, vfs.Request{}, ino)
		if err != nil {
			return err
		}
		uid = e.Attr.Uid
	}
	return fw.withinQuota(ctx, vfs.Request{}, nil, func() error {
		return fw.usage.admit(limits, uid, quota.Amount{Bytes: n}, quota.Amount{Bytes: n}, false)
	})
}

// limitToQuota lowers a file system's sizes to the quota of the volume that an inode is in.
func (t *Tree) limitToQuota(ctx context.Context, ino ids.Inode, s *vfs.StatFS) {
	c := t.at(ino)
	if c == nil {
		return
	}
	limit := c.cfg.limits().Volume
	if limit.IsZero() {
		return
	}
	used := c.writer.usage.volume(ctx).Min(limit)
	left := limit.Minus(used)
	if bs := uint64(s.BlockSize); limit.Bytes > 0 {
		s.Free, s.Avail = min(left.Bytes/bs, s.Free), min(left.Bytes/bs, s.Avail)
		s.Blocks = used.Bytes/bs + s.Free // the disks may have less free space than the quota
	}
	if limit.Files > 0 {
		s.Files, s.FilesFree = limit.Files, left.Files
	}
}
