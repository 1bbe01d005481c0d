package sessionfs

import (
	"context"
	"errors"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A lock promises its holder the changes of the previous one. A draft therefore catches up when it is locked,
// and is published before it is unlocked. Refusals are EIO: some programs go on without a lock after ENOLCK,
// and flock(1) answers EIO by reopening the file for writing.

// GetLock passes through.
func (t *Tree) GetLock(ctx context.Context, req vfs.Request, id ids.Inode, fh uint64, l meta.Lock) (meta.Lock, error) {
	return t.Tree.GetLock(ctx, req, t.inode(id), fh, l)
}

// SetLock takes, changes or releases a lock.
func (t *Tree) SetLock(ctx context.Context, req vfs.Request, id ids.Inode, fh uint64, l meta.Lock, wait bool) error {
	ino, v := t.resolve(id)
	if v == nil {
		return t.Tree.SetLock(ctx, req, ino, fh, l, wait)
	}
	h, exclusive := t.handle(v, fh), l.Type == syscall.F_WRLCK
	switch {
	case h == nil:
		return errCopyGone
	case exclusive && l.Kind == meta.LockPosix && (l.Start != 0 || l.End != meta.LockEnd):
		return errs.E(errs.IO, "lock", t.path(ino), "a session volume publishes whole files, so a part cannot be locked for writing").
			WithRemedy("keep databases in a volume with unix semantics")
	case !exclusive:
		if err := t.beforeUnlock(req, v.file, l.Owner); err != nil {
			return err
		}
	}
	if err := t.Tree.SetLock(ctx, req, ino, fh, l, wait); err != nil || l.Type == syscall.F_UNLCK || !exclusive && !h.writes() {
		return err
	}
	ctx = req.Connection() // any signal ends the context of a lock wait
	if err := t.catchUp(ctx, v, h); err != nil {
		l.Type = syscall.F_UNLCK
		return errors.Join(err, t.Tree.SetLock(ctx, req, ino, fh, l, false))
	}
	if exclusive {
		h.slot[handleLocker].Store(l.Owner)
		h.slot[handleState].Or(stateLocked)
	}
	return nil
}

// beforeUnlock publishes the drafts that an owner has locked.
func (t *Tree) beforeUnlock(req vfs.Request, f *file, owner uint64) error {
	locked := map[uint64]*draft{}
	t.mu.Lock()
	for _, d := range f.drafts {
		for fh, h := range d.view.handles {
			if h.has(stateLocked) && h.slot[handleLocker].Load() == owner {
				locked[fh] = d
			}
		}
	}
	t.mu.Unlock()
	for fh, d := range locked {
		if err := t.publishAll(req, d, fh); err != nil {
			return err
		}
	}
	return nil
}

// catchUp gives a handle the file's latest version, or fails.
func (t *Tree) catchUp(ctx context.Context, v *view, h *handle) error {
	ino := v.file.ino
	if _, d := t.binding(v); d != nil {
		if err := t.collectPages(opctx.Program(ctx), d); err != nil {
			return err
		}
	}
	err := t.withCopy(v.id, func(c *copies.Copy, d *draft) error {
		if d != nil && d.has(flagEmptied) { // it depends on no version
			return nil
		}
		if same, err := t.sameContent(ctx, c, ino); same || err != nil {
			return err
		}
		if !h.writes() || c.Unpublished() {
			return errs.E(errs.IO, "lock", t.path(ino), "a new version was published since the file was opened").WithRemedy("open it again")
		}
		return t.reload(ctx, d)
	})
	if err != nil {
		return err
	}
	return t.settle(ctx, v)
}

// reload replaces an unchanged draft with the published version. The caller holds d.mu.
func (t *Tree) reload(ctx context.Context, d *draft) error {
	a, err := t.stat(ctx, d.view.file.ino)
	if err != nil {
		return err
	}
	c, err := t.workingCopy(ctx, a, false)
	if err != nil {
		return err
	}
	defer t.store.Release(d.copy)
	t.mu.Lock()
	defer t.mu.Unlock()
	d.view.size = d.size.Load()
	d.view.bind(c, c.Record().Attr.Size)
	d.copy, d.room = c, 0
	d.rebase()
	return nil
}
