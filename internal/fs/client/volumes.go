package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// othersWait is how long an fsync waits for the pending changes of other volumes. They should become durable too,
// but a volume without a leader must not block the others.
const othersWait = time.Second

// Tree joins all volumes into the file system that the kernel sees. Each volume gets a client at its first use. An
// inode's number selects the client (route.go), and mount entries link the volumes.
type Tree struct {
	cfg   Config
	find  func(ctx context.Context, v ids.Volume) error
	count *counts
	root  *Client
	known known // outage.go

	errands  errands // reopen.go
	arrivals locks.Arrivals

	kernel Kernel
	by     atomic.Pointer[map[ids.Volume]*Client] // never changed in place

	mu    sync.Mutex
	ctx   context.Context // of Run; nil: it does not run
	stops map[ids.Volume]context.CancelFunc
	wg    sync.WaitGroup
}

var _ vfs.Tree = (*Tree)(nil)

// NewTree returns a Tree and registers its clients' callbacks. All clients use cfg, with their own group. find
// returns nil if a volume exists and class NotFound if it was deleted; it waits for a volume that this node does
// not know yet.
func NewTree(cfg Config, find func(ctx context.Context, v ids.Volume) error) *Tree {
	cfg.authors = authors.NewRegistry(cfg.Memory, slotAuthors)
	cfg.renewer = session.NewRenewer(cfg.Peers)
	t := &Tree{cfg: cfg, find: find, count: newCounts(), stops: map[ids.Volume]context.CancelFunc{}}
	t.by.Store(&map[ids.Volume]*Client{})
	cfg.authors.Restore(lastLoss(cfg.Memory), t.restore)
	cfg.authors.Doubt(cfg.Lost)
	if t.root = t.at(ids.RootInode); t.root == nil {
		t.root = t.newClient(0, nil)
		t.put(0, t.root)
	}
	Serve(cfg.Peers, func(g ids.Group) *Client {
		v, ok := g.Volume()
		if !ok {
			return nil
		}
		return (*t.by.Load())[v]
	})
	return t
}

// newClient returns a volume's client. slot holds the previous process's session, or is nil.
func (t *Tree) newClient(v ids.Volume, slot *fusefs.Slot) *Client {
	cfg := t.cfg
	cfg.Group, cfg.Rests, cfg.slot, cfg.count = v.Group(), v != 0, slot, t.count
	if v != 0 {
		cfg.Log = cfg.Log.With("volume", uint64(v))
	}
	if cfg.Own != nil {
		cfg.Own(v, &cfg)
	}
	c := New(cfg)
	if t.kernel != nil {
		c.SetKernel(t.kernel)
	}
	return c
}

// SetKernel sets the kernel cache that the clients invalidate. It is called before Run.
func (t *Tree) SetKernel(k Kernel) {
	t.kernel = k
	for _, c := range t.clients() {
		c.SetKernel(k)
	}
}

// Until returns when this node's session with the root volume ends, if it is not renewed;
// 0 if there is none. Evict is called before another is opened.
func (t *Tree) Until() clock.Instant {
	if !t.root.sess.Alive() {
		return 0
	}
	return t.root.sess.Expires()
}

// Run keeps the clients going until ctx ends.
func (t *Tree) Run(ctx context.Context) error {
	t.mu.Lock()
	t.ctx = ctx
	for v, c := range *t.by.Load() {
		t.start(v, c)
	}
	t.mu.Unlock()
	t.wg.Go(func() { t.countMissed(ctx) })
	for ctx.Err() == nil {
		clock.Sleep(ctx, sweepEvery)
		t.cfg.Memory.Trim()
		t.cfg.authors.Prune()
	}
	t.mu.Lock()
	t.ctx = nil
	t.mu.Unlock()
	t.wg.Wait()
	return nil
}

// start runs a client if the tree runs. The caller holds t.mu.
func (t *Tree) start(v ids.Volume, c *Client) {
	if t.ctx == nil {
		return
	}
	ctx, stop := context.WithCancel(t.ctx)
	t.stops[v] = stop
	t.wg.Go(func() { c.Run(ctx) })
}

// put changes which client a volume has; nil: none. The caller holds t.mu.
func (t *Tree) put(v ids.Volume, c *Client) {
	by := maps.Clone(*t.by.Load())
	if by[v] = c; c == nil {
		delete(by, v)
	}
	t.by.Store(&by)
}

// use returns the client of a volume, made now if this is the volume's first use, and
// begins an operation on it, which leave ends.
func (t *Tree) use(ctx context.Context, v ids.Volume) (*Client, error) {
	c, known := (*t.by.Load())[v]
	if !known {
		ctx, cancel := t.root.sess.Bounded(ctx)
		defer cancel()
		if err := t.root.sess.Retry(ctx, func() error { return t.find(ctx, v) }); err != nil {
			return nil, err
		}
		t.mu.Lock()
		if c, known = (*t.by.Load())[v]; !known {
			c = t.newClient(v, nil)
			t.put(v, c)
			t.start(v, c)
		}
		t.mu.Unlock()
	}
	if c.sess.Gone() {
		return nil, errs.E(errs.NotFound, "use volume", "", "volume %d no longer exists", v)
	}
	c.sess.Enter()
	return c, nil
}

// at returns the client that knows an inode, nil if none does.
func (t *Tree) at(ino ids.Inode) *Client { return (*t.by.Load())[ino.Volume()] }

// clients lists those that there are, the root volume's first.
func (t *Tree) clients() []*Client {
	by := *t.by.Load()
	out := make([]*Client, 0, len(by))
	for _, c := range by {
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b *Client) int { return int(a.cfg.Group) - int(b.cfg.Group) })
	return out
}

// Drop forgets a deleted volume. All later operations on its files fail.
func (t *Tree) Drop(v ids.Volume) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := (*t.by.Load())[v]
	if v == 0 || c == nil || !c.sess.MarkGone() {
		return
	}
	c.sess.Lose(c.sess.Epoch(), "the volume is gone")
	stop := t.stops[v]
	delete(t.stops, v)
	go func() { // it is needed until the kernel has nothing of it, and the last request was replied to
		c.sess.AwaitRecovery()
		if stop != nil {
			stop()
		}
		t.mu.Lock()
		t.put(v, nil)
		t.mu.Unlock()
		c.end()
	}()
}

// Settle flushes what is pending, in all volumes.
func (t *Tree) Settle(ctx context.Context) error {
	return settle(ctx, vfs.Request{}, t.unsettled(nil))
}

// Secure makes all changes since an instant durable, in all volumes. It fails if any of them were lost with a
// session.
func (t *Tree) Secure(ctx context.Context, since clock.Instant) error {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	if err := t.Settle(ctx); err != nil {
		return err
	}
	for _, c := range t.clients() {
		if err := c.Secure(ctx, since); err != nil {
			return err
		}
	}
	return nil
}

// unsettled lists the clients with something pending, but one.
func (t *Tree) unsettled(but *Client) (out []*Client) {
	for _, c := range *t.by.Load() {
		if c != but && !c.backlog.clean() {
			out = append(out, c)
		}
	}
	return out
}

// settle flushes what is pending, in all volumes at once.
func settle(ctx context.Context, req vfs.Request, cs []*Client) error {
	failed := make([]error, len(cs))
	var wg sync.WaitGroup
	for i, c := range cs {
		wg.Go(func() { failed[i] = c.flusher.settle(ctx, req) })
	}
	wg.Wait()
	return errors.Join(failed...)
}

// fsync makes what this node did so far durable: f does so for the file's volume.
func (t *Tree) fsync(ctx context.Context, req vfs.Request, c *Client, f func() error) error {
	others := t.unsettled(c)
	if len(others) == 0 {
		return f()
	}
	octx, cancel := context.WithTimeout(context.WithoutCancel(ctx), othersWait)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- settle(octx, req, others) }()
	err := f()
	var oerr error
	select {
	case oerr = <-done:
	case <-octx.Done(): // a flush that has begun continues
		oerr = octx.Err()
	}
	if oerr != nil { // the changes stay pending, and their own fsync reports the error
		t.cfg.Log.Warn("cannot flush other volumes during fsync", "err", oerr)
	}
	return err
}

// Ready reports whether there is a session with the root volume's leader.
func (t *Tree) Ready() bool { return t.root.sess.Ready() }

// Parted lists the volumes beside the root volume that are used here and have had no
// session with their leader for so long.
func (t *Tree) Parted(long time.Duration) (vs []ids.Volume) {
	for _, c := range t.clients() {
		if at := c.sess.Parted(); c != t.root && !c.sess.Gone() && at != 0 && clock.Now().Sub(at) >= long {
			v, _ := c.cfg.Group.Volume()
			vs = append(vs, v)
		}
	}
	return vs
}

// Busy returns how many files and directories of a volume are open here.
func (t *Tree) Busy(v ids.Volume) int {
	c := (*t.by.Load())[v]
	if c == nil {
		return 0
	}
	return c.handles.size()
}
