package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// othersWait is how long an fsync waits for the pending changes of other volumes. They should become durable too,
// but a volume without a leader must not block the others.
const othersWait = time.Second

// inheritedWait replaces othersWait for the barrier of a killed process. That process has often led the volume, so an
// election precedes the flush. It is shorter than the leader's patience with a recall.
const inheritedWait = 3 * time.Second

// Fsync makes everything this node did so far durable, in all volumes. Only for a program's regular file that is
// durable already, it returns at once and merely orders the volumes. Callers in this process always get the former.
func (t *Tree) Fsync(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, _ bool) error {
	return t.do(ctx, ino, func(c *Client) error {
		if !req.InProcess {
			if done, err := t.fsyncDurable(c, req, ino, fh); done {
				t.count.othersBytes.Observe(0)
				return err
			}
		}
		return t.fsyncAll(ctx, req, c, ino, fh)
	})
}

// FsyncAll is Fsync that flushes even if the file is durable, for a caller that then relies on the other changes.
func (t *Tree) FsyncAll(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64) error {
	return t.do(ctx, ino, func(c *Client) error { return t.fsyncAll(ctx, req, c, ino, fh) })
}

// FsyncDir is FsyncAll. It stands in for syncfs, which the kernel does not pass on.
func (t *Tree) FsyncDir(ctx context.Context, req vfs.Request, ino ids.Inode, _ uint64, _ bool) error {
	return t.FsyncAll(ctx, req, ino, 0)
}

// fsyncDurable is Fsync for a file that needs no flush, and reports whether it is one. The kernel has written back the
// file's mappings before. A committed file has committed ancestors (P3), but one of those may have been renamed since.
func (t *Tree) fsyncDurable(c *Client, req vfs.Request, ino ids.Inode, fh uint64) (done bool, err error) {
	s, valid := c.sess.Current()
	in := c.inodes.get(ino)
	in.mu.Lock()
	durable := in.attr.Mode&syscall.S_IFMT == syscall.S_IFREG && !in.changes.Uncommitted()
	in.mu.Unlock()
	if !durable || !valid || c.sess.Replaying() {
		return false, nil
	}
	if now, valid := c.sess.Current(); !valid || now != s { // the changes may have been withdrawn, not committed
		return false, nil
	}
	order := &t.cfg.totals.order
	order.mu.Lock()
	dirty := t.syncedWith(nil)
	// Two volumes cannot each commit before the other's later changes.
	done = len(dirty) == 0 || len(dirty) == 1 && !dirty[0].backlog.movesDirectory()
	if done && len(dirty) == 1 {
		order.saved[barrierGroup].Store(uint64(dirty[0].cfg.Group))
		order.first.Store(&barrier{dirty[0].flusher, othersWait})
		dirty[0].backlog.hurry()
	}
	order.mu.Unlock()
	if !done {
		return false, nil
	}
	return true, cmp.Or(in.takeDamage(), c.handles.get(fh).check(), c.cfg.authors.Of(req.Pid).Check())
}

// volumeOrder keeps the order among volumes for the fsyncs that do not flush: what was pending in one volume at
// such an fsync is committed before any later change in another.
type volumeOrder struct {
	mu    sync.Mutex // serializes those fsyncs; it precedes Tree.mu and backlog.mu
	first atomic.Pointer[barrier]
	// saved tells the next process the volume of the latest barrier. It is never cleared, because a needless barrier
	// only delays the other volumes once.
	saved *fusefs.Slot
}

// The words of volumeOrder.saved, from the second on.
const (
	barrierRemote = 1 // 1 in the Tree of other sites' volumes, which shares the memory
	barrierGroup  = 2 // of the volume that must commit first; 0 before any barrier
)

// restoreOrder raises the previous process's barrier again. It follows restore, and precedes any flush.
func (t *Tree) restoreOrder() {
	order, remote := &t.cfg.totals.order, uint64(0)
	if t.cfg.Remote {
		remote = 1
	}
	for s := range t.cfg.Memory.Slots() {
		if s[0].Load() == fusefs.SlotBarrier && s[barrierRemote].Load() == remote {
			order.saved = s
		}
	}
	if order.saved == nil {
		order.saved = t.cfg.Memory.Take(fusefs.SlotBarrier, remote)
	}
	for _, c := range t.unsettled(nil) {
		if uint64(c.cfg.Group) == order.saved[barrierGroup].Load() {
			order.first.Store(&barrier{c.flusher, inheritedWait})
		}
	}
}

// barrier stands until a flusher has committed a batch that it has cut later.
type barrier struct {
	flusher *flusher
	wait    time.Duration
}

// awaitBarrier precedes each change that fl's client sends to its leader. Like the fsync that it completes, it waits
// only briefly.
func (fl *flusher) awaitBarrier(ctx context.Context) {
	first := &fl.cfg.totals.order.first
	b := first.Load()
	if b == nil || b.flusher == fl {
		return
	}
	flushOthers(ctx, fl.cfg, b.wait, func(ctx context.Context) error { return b.flusher.settle(ctx, vfs.Request{}) })()
	first.CompareAndSwap(b, nil)
}

// flushOthers starts flush, and returns a function that waits for it until limit has passed. A flush that has begun
// continues after that. If it fails, the changes stay pending, and their own fsync reports the error.
func flushOthers(ctx context.Context, cfg *Config, limit time.Duration, flush func(context.Context) error) (wait func()) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	done := make(chan error, 1)
	go func() { done <- flush(ctx) }()
	return func() {
		defer cancel()
		var err error
		select {
		case err = <-done:
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			cfg.Log.Warn("cannot flush other volumes during fsync", "err", err)
		}
	}
}

// syncedWith lists the clients that an fsync in another one flushes. It omits those whose volume is down, because they
// would delay every fsync on this node by othersWait.
func (t *Tree) syncedWith(c *Client) []*Client {
	return slices.DeleteFunc(t.unsettled(c), func(o *Client) bool { return o.sess.Parted() != 0 && o.sess.Missed() >= othersWait })
}

// fsyncAll syncs a file in its volume, and flushes the other volumes meanwhile.
func (t *Tree) fsyncAll(ctx context.Context, req vfs.Request, c *Client, ino ids.Inode, fh uint64) error {
	var elsewhere atomic.Uint64
	wait := func() {}
	if others := t.syncedWith(c); len(others) > 0 {
		wait = flushOthers(ctx, &t.cfg, othersWait, func(ctx context.Context) error {
			failed := make([]error, len(others))
			var wg sync.WaitGroup
			for i, o := range others {
				wg.Go(func() {
					var n uint64
					s, err := o.sess.Await(ctx)
					if err == nil {
						n, err = o.flusher.sync(ctx, req, s)
					}
					elsewhere.Add(n)
					failed[i] = err
				})
			}
			wg.Wait()
			return errors.Join(failed...)
		})
	}
	others, err := c.fsync(ctx, req, ino, fh)
	wait()
	t.count.othersBytes.Observe(float64(others + elsewhere.Load()))
	return err
}

// Fsync makes everything this node did so far in the volume durable.
func (c *Client) Fsync(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, _ bool) error {
	_, err := c.fsync(ctx, req, ino, fh)
	return err
}

// FsyncDir is Fsync: names may be pending, and so may what they lead to.
func (c *Client) FsyncDir(ctx context.Context, req vfs.Request, ino ids.Inode, _ uint64, _ bool) error {
	return c.Fsync(ctx, req, ino, 0, false)
}

// fsync is Fsync that also returns how many bytes of other files it has waited for.
func (c *Client) fsync(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64) (others uint64, err error) {
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	in, h := c.inodes.get(ino), c.handles.get(fh)
	began := c.sess.Losses()
	if err := cmp.Or(in.takeDamage(), h.check()); err != nil {
		return 0, err
	}
	s, err := c.sess.Await(ctx)
	if err == nil {
		others, err = c.syncFile(ctx, req, s, in)
	}
	err = cmp.Or(err, in.takeDamage(), h.check())                              // clears all three errors and returns the first
	if err == nil && c.backlog.harmedSince(c.cfg.authors.Of(req.Pid), began) { // another caller may have taken the damage
		return others, session.LostError()
	}
	return others, err
}

// syncFile is flusher.sync on behalf of a file, and returns how many bytes of other files it has waited for.
func (c *Client) syncFile(ctx context.Context, req vfs.Request, s session.State, in *inode) (others uint64, err error) {
	in.mu.Lock()
	own, written := uint64(in.changes.Bytes()), in.changes.NoteSync()
	in.mu.Unlock()
	// A large writer would only slow its like. So would the sync of a directory between two of its files, which
	// therefore counts only if it has had to wait.
	small := 0 < written && written <= 2*syncedBatch
	if small {
		c.cfg.totals.syncers.note(in.ino)
	}
	waited, err := c.flusher.sync(ctx, req, s)
	if others = waited - min(waited, own); small || written == 0 && others > 0 {
		c.cfg.totals.syncers.note(in.ino)
	}
	return others, err
}
