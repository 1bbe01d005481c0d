package localcopy

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Reintegrator sends the pending changes of a disconnected Copy to the volume, and lists, exports or discards those that
// remain.
type Reintegrator struct {
	merging   *sync.Mutex // Copy.merging
	mu        *sync.Mutex // Copy.mu
	now       func() time.Time
	rights    func() meta.User
	sync      func() error // Copy.Sync
	chunks    *chunkStore
	tree      *tree
	pending   *pendingSet
	repos     *repositories
	cache     *Cache
	fetcher   *Fetcher
	rebaser   *rebaser
	committer *committer

	refusals map[Link]*refusal // of the last pass
}

// Run makes one pass over the pending changes of a disconnected Copy, while programs go on working. If it
// returns nil, the volume has all changes that were made before the call. force retries refused changes without delay.
func (ri *Reintegrator) Run(ctx context.Context, force bool) error {
	ri.merging.Lock()
	defer ri.merging.Unlock()
	ri.mu.Lock()
	disconnected := ri.pending.isDisconnected()
	ri.mu.Unlock()
	if !disconnected {
		return nil
	}
	if _, err := ri.fetcher.Restat(ctx, ri.tree.root()); err != nil { // in a deleted volume, every file would look removed
		return err
	}
	if _, err := ri.committer.resolveIntent(ctx); err != nil {
		return err
	}
	judged, denied, err := ri.rebaser.run(ctx, ri.fetcher.newSurvey())
	if err != nil {
		return err
	}
	ri.mu.Lock()
	units, held := ri.plan()
	units = judged.bundle(units)
	p := &push{mu: ri.mu, now: ri.now, tree: ri.tree, committer: ri.committer,
		earlier: ri.refusals, refusals: map[Link]*refusal{}, force: force, stopped: map[repository]bool{}}
	for _, u := range units {
		ri.pending.addToPlan(u.effects)
	}
	ri.mu.Unlock()
	defer ri.chunks.release(held...)

	err = p.run(ctx, units)

	ri.mu.Lock()
	defer ri.mu.Unlock()
	ri.pending.endPlan()
	ri.refusals = p.refusals
	if ri.cache.dropIdleBases(); ri.pending.clean() {
		return nil
	}
	return cmp.Or(err, p.first, denied)
}

// Discard drops all pending changes.
func (ri *Reintegrator) Discard() error {
	ri.merging.Lock()
	defer ri.merging.Unlock()
	if err := ri.discard(); err != nil {
		return err
	}
	return ri.sync()
}

func (ri *Reintegrator) discard() error {
	ri.mu.Lock()
	defer ri.mu.Unlock()
	if !ri.pending.isDisconnected() {
		return nil
	}
	for n := range ri.pending.allDirty() {
		if n.opens > 0 && n.isFile() && n.alive() {
			return errs.E(errs.Busy, "discard changes", ri.tree.path(n.name()), "a program has the file open")
		}
	}
	ri.cache.revert()
	ri.refusals = nil
	return nil
}
