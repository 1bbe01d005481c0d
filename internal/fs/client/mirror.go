package client

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The live files of a mirror may be half updated, so only its updater uses them. Programs read a snapshot instead.

type updaterKey struct{}

// AsUpdater returns a context whose requests reach the live files of mirrors.
func AsUpdater(ctx context.Context) context.Context {
	return context.WithValue(ctx, updaterKey{}, true)
}

var errMirror = errs.E(errs.Unauthorized, "", "", "the volume is a mirror, which only programs on server nodes can read, after its first copy")

// hidden reports whether a request must stay out of an inode's volume.
func (t *Tree) hidden(ctx context.Context, ino ids.Inode) bool {
	v := ino.Volume()
	return v != 0 && t.cfg.IsMirror != nil && t.cfg.IsMirror(v) && ctx.Value(updaterKey{}) == nil
}

// lookupHidden fails a lookup in a mirror. The layers above supply the snapshots if their name is absent.
func lookupHidden(name string) error {
	if name == meta.SnapshotsName {
		return errs.NotFound.Err()
	}
	return errMirror
}

// mayChange precedes each change.
func (t *Tree) mayChange(ctx context.Context, ino ids.Inode) error {
	switch {
	case t.hidden(ctx, ino):
		return syscall.EROFS
	case t.cfg.Changing != nil:
		return t.cfg.Changing(ctx, ino.Volume(), false)
	}
	return nil
}

// onWritable is on for a change.
func onWritable[R any](t *Tree, ctx context.Context, ino ids.Inode, f func(c *Client) (R, error)) (r R, err error) {
	if err := t.mayChange(ctx, ino); err != nil {
		return r, err
	}
	return on(t, ctx, ino, f)
}

// doWritable is do for a change.
func (t *Tree) doWritable(ctx context.Context, ino ids.Inode, f func(c *Client) error) error {
	if err := t.mayChange(ctx, ino); err != nil {
		return err
	}
	return t.do(ctx, ino, f)
}

// ExpireMirrors follows each change of the catalog. A name that the kernel has cached must not lead to the live files of a
// volume that has become a mirror.
func (t *Tree) ExpireMirrors(ctx context.Context) {
	for v, client := range t.by.Range {
		c := client.(*Client)
		if c.namedAt.Load() == nil || !t.hidden(ctx, v.(ids.Volume).Root()) {
			continue
		}
		at := c.namedAt.Swap(nil)
		if outer := t.at(at.Dir); outer != nil {
			outer.kernel.nameChanged(ctx, at.Dir, at.Name)
		}
	}
}
