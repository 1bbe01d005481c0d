package offline

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// fetchAgain is the pause before a fetch that a concurrent change has outdated is repeated.
const fetchAgain = 20 * time.Millisecond

// volume is a volume that allows offline work, or did and has changes left.
type volume struct {
	t       *Tree
	id      ids.Volume
	log     *slog.Logger
	cluster *cluster
	local   *localcopy.Copy

	connected period
	reachable period
	gate      gate
	refs      references
	handles   handleTable
	locks     lockTable
	direct    directWrites
	fetches   fetchQueue
	waits     allowance
	complete  atomic.Int64  // the last clock.Instant at which no refresh was needed
	urgent    atomic.Bool   // a program waits for the next pass
	offered   atomic.Uint64 // the localcopy.Tick up to which the cluster has accepted or refused all changes
	// inherited says that the client may have changes from the previous daemon, which the local copy lacks.
	inherited    atomic.Bool
	resumes      bool         // it has state from that daemon
	disconnected *fusefs.Slot // set while it is; guarded by switching

	stepping  chan struct{} // one reintegration at a time
	switching sync.Mutex
	locking   sync.Mutex // keeps the table of locks and the cluster in step while disconnected
	rolling   sync.Mutex

	mu       sync.Mutex
	problem  error         // why the volume is not connected, other than the link
	coherent bool          // connected, and the kernel caches nothing from before
	promised clock.Instant // until when the kernel may use names that no lease covers
}

func openVolume(t *Tree, id ids.Volume, left []*fusefs.Slot) (v *volume, err error) {
	cfg := &t.cfg
	v = &volume{t: t, id: id, log: cfg.Log.With("volume", uint64(id)), stepping: make(chan struct{}, 1),
		cluster: &cluster{Tree: inproc.New(t.below), client: t.below, volume: id, demands: &t.demands},
		refs:    references{memory: cfg.Memory, lookups: map[ids.Inode]reference{}, replies: map[reply]int{}},
		direct:  directWrites{byFile: map[ids.Inode]*bypassed{}},
		fetches: fetchQueue{wake: notify.NewSignal()}}
	v.cluster.since.Store(int64(clock.Now()))
	v.handles.init(cfg.Memory)
	v.locks.memory = cfg.Memory
	v.local, err = localcopy.Open(localcopy.Config{Volume: id, Remote: v.cluster, FS: cfg.FS, Dir: t.dirOf(id), User: cfg.User, Machine: cfg.Machine,
		Rights: cfg.Rights, Pinned: v.locks.unconfirmed, Limit: cfg.Limit, Redo: cfg.Memory.Log(redoOwner | uint64(id)), Now: clock.Cluster, Log: v.log})
	if err != nil {
		return nil, err
	}
	cfg.Clock.NotBefore(v.local.NewestChange())
	v.local.Name(cfg.Volumes()[id].Name)
	if v.resumes = len(left) > 0; v.restore(left) && v.local.Connect() { // strict until the link proves to be down
		v.coherent = true
		v.inherited.Store(v.resumes)
		v.connected.begin()
		v.reachable.begin()
		return v, nil
	}
	if !v.local.Disconnected() { // the previous daemon was killed before it had saved the disconnection
		v.local.Disconnect()
		v.inherited.Store(true)
		v.failWriters(func(*handle) bool { return true })
	}
	v.markDisconnected(true)
	return v, nil
}

// serve runs a request on a node: through the client while the volume is connected, and otherwise on the local copy.
func serve[R any](ctx context.Context, v *volume, req vfs.Request, id ids.Inode, connected func(context.Context) (R, error), local func() (R, error)) (R, error) {
	v.gate.enter(req)
	defer v.gate.leave()
	if v.connected.current() != nil && v.cluster.Lost() {
		v.disconnect(sessionLost)
	}
	if period := v.connected.current(); period != nil && v.local.View.RemoteOf(id) != 0 {
		r, err := during(ctx, period, connected)
		if err == nil {
			return r, nil
		}
		if errors.Is(err, localcopy.ErrDisconnected) || v.cluster.Lost() {
			v.disconnect(sessionLost)
		}
		if period.Err() == nil {
			return r, err
		}
	}
	var began clock.Instant
	for {
		v.rollBack()
		r, err := local()
		miss, missed := errors.AsType[localcopy.MissError](err)
		if !missed || v.local.View.RemoteOf(miss.ID) == 0 || began != 0 && clock.Now().Sub(began) > opctx.Limit {
			return r, err
		}
		if began == 0 {
			began = clock.Now()
		} else {
			clock.Sleep(ctx, fetchAgain)
		}
		err = v.demand(ctx, func(ctx context.Context) error { return v.local.Fetcher.Fill(ctx, miss.ID) })
		if err != nil && !errs.Has(err, errs.Busy) {
			return r, err
		}
		if err := ctx.Err(); err != nil {
			return r, err
		}
	}
}

// none is the result of a request that has none.
type none = struct{}

// online calls f while the volume is reachable. It fails at once with a localcopy.MissError otherwise.
func (v *volume) online(ctx context.Context, f func(context.Context) error) error {
	period := v.reachable.current()
	if period == nil {
		return localcopy.MissError{ID: v.id.Root()}
	}
	_, err := during(ctx, period, func(ctx context.Context) (none, error) { return none{}, f(ctx) })
	if err != nil && period.Err() != nil {
		return localcopy.MissError{ID: v.id.Root()}
	}
	return err
}

// gate counts the requests in progress, and holds new ones back during a switch.
type gate struct {
	mu      sync.Mutex
	active  int
	closed  bool
	changed notify.Broadcast
}

func (g *gate) enter(req vfs.Request) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for g.closed && !req.Reentrant() {
		changed := g.changed.Wait()
		g.mu.Unlock()
		req.Waits()
		<-changed
		g.mu.Lock()
	}
	g.active++
}

func (g *gate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.active--; g.closed {
		g.changed.Notify()
	}
}

// close holds requests back until ctx ends, which it must. It reports whether those in progress have ended by then.
func (g *gate) close(ctx context.Context) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	wait := func(done func() bool) bool {
		for !done() && ctx.Err() == nil {
			changed := g.changed.Wait()
			g.mu.Unlock()
			select {
			case <-changed:
			case <-ctx.Done():
			}
			g.mu.Lock()
		}
		return ctx.Err() == nil
	}
	if !wait(func() bool { return !g.closed }) {
		return false
	}
	g.closed = true
	context.AfterFunc(ctx, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.closed = false
		g.changed.Notify()
	})
	return wait(func() bool { return g.active == 0 })
}

// whileClosed calls f unless the ctx of close has ended. No request starts meanwhile.
func (g *gate) whileClosed(ctx context.Context, f func() bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return ctx.Err() == nil && g.active == 0 && f()
}
