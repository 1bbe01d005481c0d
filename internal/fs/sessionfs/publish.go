package sessionfs

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

var errIncomplete = errors.New("a write has failed, so the previous version stays")

// publishAll is publish for requests before which the kernel does not write mapped pages back.
func (t *Tree) publishAll(req vfs.Request, d *draft, fh uint64) error {
	if err := t.collectPages(req, d); err != nil {
		return err
	}
	return t.publish(req, d, fh, true)
}

// publish makes the draft the file's content, atomically and durably. It skips a file without a name unless
// nameless is set. Signals stop it only during an outage, because a close cannot be repeated. The release then tries again.
func (t *Tree) publish(req vfs.Request, d *draft, fh uint64, nameless bool) error {
	req.Waits()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.over || !d.copy.Unpublished() {
		return nil
	}
	ino := d.view.file.ino
	ctx, cancel := opctx.Until(req.Connection(), req, func() bool { return t.cfg.Client.Waits(ino.Volume()).Outage() && req.Abandoned() })
	defer cancel()
	a, err := t.stat(ctx, ino)
	if err == nil && a.Nlink == 0 && !nameless {
		return nil
	}
	if err == nil && d.has(flagIncomplete) && d.has(flagEmptied) && !d.has(flagNew) {
		err = errIncomplete
	}
	if err == nil { // commits the file's creation, and reports a lost lock
		err = t.cfg.Client.Fsync(ctx, inProcess, ino, fh, false)
	}
	if err == nil {
		err = t.cfg.Rewrite(ctx, vfs.Request{Uid: req.Uid, Gid: req.Gid, Pid: req.Pid}, ino, func() (err error) {
			for range attempts {
				losses := t.cfg.Client.Standing(ino).Losses
				err = t.commit(ctx, d)
				// Any program's loss fails the commits in progress. The next attempt checks whose loss it was.
				interrupted := err != nil && d.session != nil && losses != t.cfg.Client.Standing(ino).Losses
				if !interrupted && !errs.Has(err, errs.BlockTooOld) {
					break
				}
			}
			return err
		})
	}
	if err != nil && d.copy.Unpublished() {
		err = errors.Join(err, d.copy.Sync())
	}
	if err != nil {
		return errs.Wrap(err, "publish", t.path(ino))
	}
	return nil
}

// published makes r the draft's base. The caller holds d.mu.
func (t *Tree) published(d *draft, r *copies.Record) {
	d.copy.SetRecord(r)
	d.rebase()
	t.markSafe(d.copy)
	t.mu.Lock()
	for _, h := range d.view.handles {
		h.slot[handleState].And(^stateWrote)
	}
	t.forgetFailure(r.Attr.Ino)
	t.mu.Unlock()
	t.changed(r.Attr.Ino, 0)
}

// upload stores chunks, adds their checksums to sums, and returns their extents. Zeros need one only below cut.
func upload(ctx context.Context, batch *client.Batch, d *draft, chunks []uint64, cut uint64, sums copies.Sums) (extents []meta.Extent, err error) {
	var mu sync.Mutex
	err = eachChunk(ctx, chunks, func(ctx context.Context, i uint64) error {
		b, err := d.copy.ReadChunk(i, d.size.Load())
		if err != nil {
			return err
		}
		e := meta.Extent{Off: i * copies.ChunkSize, Len: uint32(len(b))}
		sum, data := copies.SumOf(b)
		if data && d.size.Load() <= meta.MaxInline {
			e.Data = b
		} else if data {
			name, err := batch.Store(ctx, b)
			if err != nil {
				return err
			}
			e.Block = &name
		}
		mu.Lock()
		defer mu.Unlock()
		if data {
			sums[i] = sum
		}
		if data || e.Off < cut {
			extents = append(extents, e)
		}
		return nil
	})
	slices.SortFunc(extents, func(a, b meta.Extent) int { return cmp.Compare(a.Off, b.Off) })
	return extents, err
}

// operations returns those that publish the draft over a file with attributes a.
func (t *Tree) operations(ctx context.Context, d *draft, a *meta.Attr, cut, size uint64, extents []meta.Extent) ([]meta.Op, error) {
	now, mtime := clock.Cluster().UnixNano(), d.mtime()
	if !d.has(flagTimed) && a.Mtime != d.copy.Record().Attr.Mtime { // it replaces a version that may be younger
		mtime = max(mtime, a.Ctime+1)
	}
	write := meta.Op{Kind: meta.OpWrite, Ino: a.Ino, Extents: extents, Size: size, Time: now}
	if d.has(flagKillPriv) {
		write.Mask = meta.KillPriv
	}
	if d.has(flagKillSetgid) {
		write.Mask |= meta.KillSetgid
	}
	ops := []meta.Op{
		{Kind: meta.OpSetAttr, Ino: a.Ino, Mask: meta.SetSize, Size: cut, Time: now},
		write,
		{Kind: meta.OpSetAttr, Ino: a.Ino, Mask: meta.SetMtime, Mtime: mtime, Time: now},
	}
	_, err := t.cfg.Client.GetXattr(ctx, inProcess, a.Ino, meta.Capabilities)
	if errs.Has(err, errs.NoData) {
		return ops, nil
	}
	return append(ops, meta.Op{Kind: meta.OpRemoveXattr, Ino: a.Ino, Name: meta.Capabilities, Mask: meta.KillPriv, Time: now}), err
}
