package client

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// errQuota is the error of a change that would take a volume beyond its quota.
var errQuota = errs.E(errs.NoSpace, "write", "", "the volume's quota is used up")

// errHoles says that a change fits into the quota only if it overwrites data, and the file's extents are not known.
var errHoles = errs.E(errs.NoSpace, "write", "", "the volume's quota is used up, and the file may have a hole here")

// checkQuota returns errQuota if new content would exceed the quota; overwriting is always allowed. p is the
// file's pending changes. The caller holds in.mu.
func (fw *fileWriter) checkQuota(in *inode, p *journal.Pending, off, n uint64) error {
	if fw.cfg.Quota == nil {
		return nil
	}
	more := min(n, off+n-min(off+n, in.attr.Size))
	holes := in.attr.Alloc+uint64(p.Bytes()) < in.attr.Size
	if holes { // perhaps here
		more = n
	}
	if more == 0 {
		return nil
	}
	quota, used := fw.cfg.Quota()
	used += uint64(fw.backlog.bytes.Load()) // counts all pending bytes as new
	if quota == 0 || used+more <= quota {
		return nil
	}
	if holes && off < in.attr.Size {
		if !in.content.loaded {
			return errHoles
		}
		if more = n - in.committed(p, off, off+n); more == 0 || used+more <= quota {
			return nil
		}
	}
	return errQuota
}

// committed returns how many bytes of [off, end) are committed data that no pending truncation removes.
func (in *inode) committed(p *journal.Pending, off, end uint64) (n uint64) {
	if end = min(end, p.Cut); in.changes.Flushing != nil {
		end = min(end, in.changes.Flushing.Cut)
	}
	for i := in.content.extents.From(off); off < end && i < len(in.content.extents) && in.content.extents[i].Off < end; i++ {
		n += uint64(in.content.extents[i].Part(off, end).Len)
	}
	return n
}

// removedWithin is how long a write at a full quota or disk waits for the space of files that were just removed.
// The removals must be flushed, the kernel must forget the files, and the local replica must apply the result.
const removedWithin = time.Second

// withinQuota attempts a change, and retries for a short time after flushing if the quota refuses it.
func (fw *fileWriter) withinQuota(ctx context.Context, req vfs.Request, in *inode, attempt func() error) error {
	change := func() error {
		for {
			if err := attempt(); err != errHoles {
				return err
			}
			if _, err := fw.leases.ensure(ctx, in, need{mode: server.Write, content: true}, nil); err != nil {
				return err
			}
			err := fw.content.load(ctx, in)
			if err == nil {
				in.mu.Unlock()
			}
			if in.done(); err != nil {
				return err
			}
		}
	}
	err := change()
	for began := time.Now(); err == errQuota && time.Since(began) < removedWithin && ctx.Err() == nil; err = change() {
		if err := fw.makeRoom(ctx, req); err != nil {
			return err
		}
		clock.Sleep(ctx, removedWithin/20)
	}
	return err
}

// quotaOf returns the quota of the volume that an inode is in, and what is left of it.
func (t *Tree) quotaOf(ino ids.Inode) (quota, left uint64) {
	c := t.at(ino)
	if c == nil || c.cfg.Quota == nil {
		return 0, 0
	}
	quota, used := c.cfg.Quota()
	return quota, quota - min(quota, used)
}
