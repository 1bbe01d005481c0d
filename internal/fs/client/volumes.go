package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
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

// Tree joins all volumes into the file system that the kernel sees. Each volume gets a client at its first use. An
// inode's number selects the client (route.go), and mount entries link the volumes. The client of an idle volume
// has no goroutines, and keeps only its counters and the inodes that the kernel knows.
type Tree struct {
	cfg   Config
	find  func(ctx context.Context, v ids.Volume) error
	count *counts
	root  *Client
	known known // outage.go
	peeks peekCache

	errands  errands // reopen.go
	arrivals locks.Arrivals

	kernel Kernel
	by     sync.Map // ids.Volume to *Client

	mu     sync.Mutex
	ctx    context.Context                // of Run; nil: it does not run
	active map[*Client]context.CancelFunc // the clients that run, or will; the others rest and hold nothing
	lost   clock.Instant                  // when one of those others last lost changes
	wg     sync.WaitGroup
}

var _ vfs.Tree = (*Tree)(nil)

// NewTree returns a Tree and registers its clients' callbacks. All clients use cfg, with their own group. find
// returns nil if a volume exists and class NotFound if it was deleted; it waits for a volume that this node does
// not know yet.
func NewTree(cfg Config, find func(ctx context.Context, v ids.Volume) error) *Tree {
	if cfg.authors = authors.NewRegistry(cfg.Memory, slotAuthors); cfg.Remote {
		cfg.authors = authors.NewRegistry(cfg.Memory, slotAuthors+authors.SlotKinds) // both Trees share the memory
	}
	cfg.renewer = session.NewRenewer(cfg.Peers)
	cfg.totals = &cacheTotals{}
	cfg.totals.window.set(firstWindow)
	t := &Tree{cfg: cfg, find: find, count: newCounts(), active: map[*Client]context.CancelFunc{}}
	cfg.authors.Restore(lastLoss(cfg.Memory, cfg.Remote), t.restore)
	t.restoreOrder()
	cfg.authors.Doubt(cfg.Lost)
	if t.root = t.at(ids.RootInode); t.root == nil {
		if t.root = t.newClient(0, nil); cfg.Remote {
			t.root.sess.StartResting()
		}
		t.add(t.root)
	}
	Serve(cfg.Peers, func(g ids.Group) *Client {
		v, ok := g.Volume()
		if !ok {
			return nil
		}
		return t.at(v.Root())
	})
	return t
}

// newClient returns a volume's client. slot holds the previous process's session, or is nil.
func (t *Tree) newClient(v ids.Volume, slot *fusefs.Slot) *Client {
	cfg := t.cfg
	cfg.Group, cfg.Rests, cfg.slot, cfg.count = v.Group(), v != 0, slot, t.count
	if v != 0 {
		cfg.Log = cfg.Log.With("volume", uint64(v))
		cfg.rooted = func() bool { return t.root.sess.Ready() }
	}
	if cfg.Remote {
		if cfg.Rests, cfg.rooted = true, nil; v == 0 { // that client only supplies time limits
			cfg.Memory = nil
		}
	}
	if cfg.Own != nil {
		cfg.Own(v, &cfg)
	}
	var c *Client
	cfg.woke = func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.start(c)
	}
	c = New(cfg)
	if t.kernel != nil {
		c.SetKernel(t.kernel)
	}
	return c
}

// SetKernel sets the kernel cache that the clients invalidate. It is called before Run.
func (t *Tree) SetKernel(k Kernel) {
	t.kernel = k
	for _, c := range t.by.Range {
		c.(*Client).SetKernel(k)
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
	for c := range t.active {
		t.start(c)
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

// add adds a new client. The caller holds t.mu, unless the tree is being created.
func (t *Tree) add(c *Client) {
	if c.sess.Resting() {
		t.lost = max(t.lost, c.recovery.last.when())
	} else {
		t.start(c)
	}
	v, _ := c.cfg.Group.Volume()
	t.by.Store(v, c)
}

// start makes a client active. The caller holds t.mu.
func (t *Tree) start(c *Client) {
	if t.active[c] != nil {
		return
	}
	if t.active[c] = nil; t.ctx == nil {
		return
	}
	ctx, stop := context.WithCancel(t.ctx)
	t.active[c] = stop
	t.wg.Go(func() {
		defer stop()
		for c.Run(ctx); !t.deactivate(ctx, c); {
			c.Run(ctx)
		}
	})
}

// deactivate follows Client.Run. It returns false if an operation has ended the client's rest meanwhile.
func (t *Tree) deactivate(ctx context.Context, c *Client) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if ctx.Err() != nil {
		return true
	}
	if !c.sess.Resting() {
		return false
	}
	t.lost = max(t.lost, c.recovery.last.when())
	delete(t.active, c)
	return true
}

// clientOf returns the client of a volume. At the volume's first use it creates one, which rests.
func (t *Tree) clientOf(ctx context.Context, v ids.Volume) (*Client, error) {
	if v.Remote() != t.cfg.Remote {
		return nil, errs.E(errs.NotFound, "", "", "there is no volume %d", v)
	}
	if c := t.at(v.Root()); c != nil {
		return c, nil
	}
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	if err := t.root.sess.Retry(ctx, func() error { return t.find(ctx, v) }); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.at(v.Root())
	if c == nil {
		c = t.newClient(v, nil)
		c.sess.StartResting()
		t.add(c)
	}
	return c, nil
}

// use returns the client of a volume, and begins an operation on it, which Session.Leave ends.
func (t *Tree) use(ctx context.Context, v ids.Volume) (*Client, error) {
	c, err := t.clientOf(ctx, v)
	if err != nil {
		return nil, err
	}
	if c.sess.Gone() {
		return nil, c.sess.GoneError()
	}
	c.sess.Enter()
	return c, nil
}

// at returns the client that knows an inode, nil if none does. It may rest: whatever needs a session must call
// Session.Enter first.
func (t *Tree) at(ino ids.Inode) *Client {
	if v := ino.Volume(); v == 0 && t.root != nil {
		return t.root
	} else if c, ok := t.by.Load(v); ok {
		return c.(*Client)
	}
	return nil
}

// clients lists the active clients, in no order.
func (t *Tree) clients() []*Client {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.AppendSeq(make([]*Client, 0, len(t.active)), maps.Keys(t.active))
}

// Volumes lists the volumes that this node has used, and that it has not dropped.
func (t *Tree) Volumes() (vs []ids.Volume) {
	for v := range t.by.Range {
		vs = append(vs, v.(ids.Volume))
	}
	return vs
}

// Done flushes a volume's changes, and gives up its session soon unless programs use it. It is for a caller that has
// used the volume only once.
func (t *Tree) Done(ctx context.Context, v ids.Volume) error {
	c, err := t.use(ctx, v)
	if err != nil {
		return err
	}
	err = c.flusher.settle(ctx, vfs.Request{})
	c.sess.Leave()
	select {
	case c.sweeper.done <- struct{}{}:
	default:
	}
	return err
}

// Drop forgets a deleted volume. All later operations on its files fail.
func (t *Tree) Drop(v ids.Volume) {
	c := t.at(v.Root())
	if v == 0 || c == nil || !c.sess.MarkGone() {
		return
	}
	c.sess.Lose(c.sess.Epoch(), "the volume is gone")
	go func() { // it is needed until the kernel has nothing of it, and the last request was replied to
		c.sess.AwaitRecovery()
		t.mu.Lock()
		if stop := t.active[c]; stop != nil {
			stop()
		}
		delete(t.active, c)
		t.by.Delete(v)
		t.mu.Unlock()
		c.end()
	}()
}

// Settle flushes what is pending, in all volumes.
func (t *Tree) Settle(ctx context.Context) error {
	return settle(ctx, vfs.Request{}, t.unsettled(nil))
}

// SettleVolume flushes what is pending in one volume, so it succeeds while others are down.
func (t *Tree) SettleVolume(ctx context.Context, v ids.Volume) error {
	if c := t.at(v.Root()); c != nil {
		return c.flusher.settle(ctx, vfs.Request{})
	}
	return nil
}

// Secure makes all changes since an instant durable, in all volumes. It fails if any of them were lost with a
// session.
func (t *Tree) Secure(ctx context.Context, since clock.Instant) error {
	return t.secure(ctx, since, func(*Client) bool { return false })
}

// SecureJob is Secure for the changes of a job. It omits the volumes that have had no session since before the job
// began: the job cannot have used them, and other programs' changes there must not keep it from ending.
func (t *Tree) SecureJob(ctx context.Context, began clock.Instant) error {
	return t.secure(ctx, began, func(c *Client) bool {
		at := c.sess.Parted()
		return at != 0 && at < began && !c.sess.Alive()
	})
}

func (t *Tree) secure(ctx context.Context, since clock.Instant, omit func(*Client) bool) error {
	ctx, cancel := t.root.sess.Bounded(ctx)
	defer cancel()
	if err := settle(ctx, vfs.Request{}, slices.DeleteFunc(t.unsettled(nil), omit)); err != nil {
		return err
	}
	for _, c := range slices.DeleteFunc(t.clients(), omit) {
		if err := c.Secure(ctx, since); err != nil {
			return err
		}
	}
	t.mu.Lock() // last, because a client may have come to rest meanwhile
	defer t.mu.Unlock()
	if t.lost != 0 && t.lost >= since {
		return authors.ErrLost
	}
	return nil
}

// unsettled lists the clients with something pending, but one.
func (t *Tree) unsettled(but *Client) (out []*Client) {
	for _, c := range t.clients() {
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
	slices.Sort(vs)
	return vs
}

// Busy returns how many files and directories of a volume are open here.
func (t *Tree) Busy(v ids.Volume) int {
	c := t.at(v.Root())
	if c == nil {
		return 0
	}
	return c.handles.size()
}
