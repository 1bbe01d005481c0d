// Package restarts tells the cluster that a node's daemon is about to be replaced, so that nobody takes the node's
// jobs and floating addresses over meanwhile.
//
// An announcement is an object of the cluster state. It lets its node extend leases until Grace after the request,
// and it binds everybody else until Wait after they first saw it. No two clocks are compared.
//
// # Invariants
//
//   - An announcement is deleted only by a node that has waited it out, because a shim cannot shorten a lease.
//   - Whoever relies on the end of a node's lease calls Expected after a read barrier, as Outlast does.
//
// # Locks
//
// Board.mu is a leaf.
package restarts

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
)

const (
	// Grace is how long a node's leases last after it has requested an announcement. Both ends have Grace and Wait
	// compiled in, so raising the first or lowering the second is a protocol change.
	Grace = 30 * time.Second
	// Wait is how long the other nodes respect an announcement. The difference to Grace allows for clocks whose rates
	// differ by a tenth, and for the kernel's delay in removing an expired address.
	Wait = 35 * time.Second
	// lookEvery is the least pause between two looks at the announcements. Each may be respected that much longer.
	lookEvery = 500 * time.Millisecond
)

// announcements are named by their node. Only the revision of each matters.
var announcements = objects.Store[struct{}]{Kind: state.RestartObject}

// Config holds the dependencies of a Board.
type Config struct {
	Self  ids.Node
	State *stateclient.Client // with a replica
	Log   *slog.Logger
}

// A Board announces this node's restarts, and knows those of the others.
type Board struct {
	cfg Config

	mu        sync.Mutex
	sightings sightings
}

// New creates a server node's Board.
func New(cfg Config) *Board { return &Board{cfg: cfg, sightings: sightings{}} }

// A Grant is the result of an announcement. It extends only a lease that its node still held after Committed: otherwise
// another node may have taken over without seeing the announcement.
type Grant struct {
	Committed clock.Instant // the cluster state had the announcement by then
	Until     clock.Instant // the end of the extended leases
}

// Announce records that this node's daemon is about to be replaced.
func (b *Board) Announce(ctx context.Context) (Grant, error) {
	requested := clock.Now()
	current := func() (state.View, error) { return b.cfg.State.View(), b.cfg.State.Sync(ctx) }
	if err := announcements.Update(ctx, b.cfg.State.Do, "", b.cfg.Self.String(), current, func(*struct{}) error { return nil }); err != nil {
		return Grant{}, err
	}
	return Grant{Committed: clock.Now(), Until: requested.Add(Grace)}, nil
}

// Expected reports whether a node has recently said that its daemon restarts, so that its jobs and addresses must be left
// alone. That stays true for a while after the next daemon has started. It is also true if the replica cannot be read.
func (b *Board) Expected(n ids.Node) bool {
	o, err := b.cfg.State.View().Object(state.RestartObject, n.String())
	if err != nil {
		return !errs.Has(err, errs.NotFound)
	}
	return b.binds(o)
}

func (b *Board) binds(announcement state.Object) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.sightings.binds(announcement.Name, announcement.Mod, clock.Now())
}

// Outlast reports whether the leases of a node's jobs have ended. cutOff tries to fence the node, and reports whether its
// session had expired. Outlast does not call it during a restart, because the fence would kill jobs that could continue.
func (b *Board) Outlast(ctx context.Context, n ids.Node, cutOff func() bool) bool {
	// An announcement that has extended a lease was committed before the session expired, so the barrier shows it.
	return !b.Expected(n) && cutOff() && b.cfg.State.Sync(ctx) == nil && !b.Expected(n)
}

// Run starts the wait for each announcement when it appears, until ctx ends. The leader of the cluster state also deletes
// those that it has waited out.
func (b *Board) Run(ctx context.Context) error {
	for {
		changed := b.cfg.State.Changed()
		found, err := b.look(ctx)
		if err != nil {
			b.cfg.Log.Debug("cannot delete the expired announcements of restarts", "err", err)
		}
		if !clock.Sleep(ctx, lookEvery) {
			return nil
		}
		if !found && err == nil {
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}

// look reports whether there are announcements.
func (b *Board) look(ctx context.Context) (found bool, _ error) {
	all, err := b.cfg.State.View().Objects(state.RestartObject)
	for _, o := range all {
		if !b.binds(o) && err == nil && b.cfg.State.Group().IsLeader() {
			_, err = b.cfg.State.Do(ctx, state.ObjectCommand(state.ObjectChange{Object: o, Delete: true}))
		}
	}
	return len(all) > 0, err
}
