package client

import (
	"context"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// TestLookingIsNotWaiting: after a long time without a session, read-only operations fail at once, the mount's
// root keeps its last attributes and free space, and changes wait.
func TestLookingIsNotWaiting(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWoods(t)
	tree := w.tree(2)
	space, err := tree.StatFS(w.ctx, who, 1)
	w.ok(err)
	d, err := tree.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	root, err := tree.GetAttr(w.ctx, who, ids.RootInode)
	w.ok(err)

	w.hub.cut.Store(1)
	w.until(func() bool { return !tree.Ready() && tree.root.sess.Parted() != 0 })
	tree.root.sess.Tick(opctx.Limit)
	made := make(chan error, 1)
	go func() {
		_, err := tree.Mkdir(w.ctx, who, ids.RootInode, "e", 0o755)
		made <- err
	}()
	ctx, cancel := context.WithTimeout(w.ctx, opctx.Limit/2)
	defer cancel()
	_, err = tree.GetAttr(ctx, who, d.Attr.Ino)
	w.refused(err, errs.Timeout)
	_, err = tree.Lookup(ctx, who, ids.RootInode, "d")
	w.refused(err, errs.Timeout)
	o, err := tree.OpenDir(ctx, who, ids.RootInode, 0)
	w.ok(err) // it is the listing that asks
	err = tree.ReadDir(ctx, who, ids.RootInode, o.Handle, 0, false, func(meta.Dirent, uint64, *vfs.Entry) bool { return true })
	w.refused(err, errs.Timeout)
	_, err = tree.GetXattr(ctx, who, ids.RootInode, meta.AccessList)
	w.refused(err, errs.NoData)
	if e, err := tree.GetAttr(ctx, who, ids.RootInode); err != nil || e.Attr != root.Attr || e.Until != 0 {
		t.Errorf("the root is %+v, %v; it was %+v", e, err, root)
	}
	if s, err := tree.StatFS(ctx, who, 1); err != nil || s != space {
		t.Errorf("the space is %+v, %v; it was %+v", s, err, space)
	}
	if ctx.Err() != nil {
		t.Error("who only looks waits")
	}
	select {
	case err := <-made:
		t.Errorf("who changes something does not wait: %v", err)
	default:
	}
	w.hub.cut.Store(0)
	w.ok(<-made)
	w.until(func() bool { return tree.root.sess.Missed() == 0 })
}

// The disks get so slow that what is pending takes longer than an operation may. No program gets an error.
func TestSlowDisksAreWaitedFor(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	const rate = 2 << 20
	c := w.client(1)
	c.cfg.Blocks = &line{blocks: w.b, rate: rate}
	ino, fh := w.file(c, "f")
	c.backlog.limit.Store(maxDirty) // as measured before
	w.write(c, ino, fh, 0, make([]byte, (opctx.Limit/time.Second+2)*rate))
	c.backlog.hurry()
	w.until(func() bool { return len(c.backlog.turn) == 1 })
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
}
