package localcopy

import (
	"context"
	"maps"
	"path"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/offline/repo"
)

// CatchUp fetches other nodes' changes to a repository before a program takes its lock. The program's changes then
// start from the present state, and everything that they refer to survives a rollback.
type CatchUp struct {
	hoard *Hoard
	repository
}

// CatchUpFor returns nil unless the creation of a name locks a repository that may be outdated.
func (h *Hoard) CatchUpFor(l Link) *CatchUp {
	h.mu.Lock()
	defer h.mu.Unlock()
	r, p := h.repos.locate(l)
	if r.top == nil || r.layout.Role(p) != repo.Lock || r.layout == repo.Git && !h.undo.behind(r.top) {
		return nil
	}
	return &CatchUp{h, r}
}

// Run fetches until ctx ends. It reports whether the repository has stayed incomplete. After a deadline, or if the
// repository keeps changing, further locks leave it to the refresh.
func (c *CatchUp) Run(ctx context.Context) (incomplete bool) {
	h := c.hoard
	if c.layout != repo.Git { // the rebase would take any outdated file for a conflict
		c.updateState(ctx, c.top, "")
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.undo.behind(c.top) || !h.keptWhole(c.top) {
		return false
	}
	from := c.top
	if d := h.tree.workingTree(c.top); h.keptWhole(d) {
		from = d
	}
	for walks := 0; walks < maxWalks && ctx.Err() == nil; walks, from = walks+1, c.top {
		before, w, a := c.top.differences, h.newWalk(ctx, queriesAtOnce, h.limit()), from.attr()
		h.mu.Unlock()
		w.visit(&Kept{Subtree: true}, "", a)
		_ = w.fetches.Wait() // a failure counts as a difference
		if h.mu.Lock(); c.top.differences == before && ctx.Err() == nil {
			h.undo.acceptVerified(c.top)
			return false
		}
	}
	h.undo.setLate(c.top, ctx.Err() != context.Canceled)
	return true
}

// updateState brings the known files of role repo.State up to date. What it misses, the rebase finds.
func (c *CatchUp) updateState(ctx context.Context, n *node, p string) {
	h := c.hoard
	h.mu.Lock()
	fill := n.isDir() || n.cached()
	if h.mu.Unlock(); !fill {
		_, _ = h.fetcher.Restat(ctx, n.ID)
	} else if err := h.fetcher.Fill(ctx, n.ID); err != nil && !errs.Has(err, errs.Busy) {
		return
	}
	h.mu.Lock()
	entries := maps.Clone(n.entries)
	h.mu.Unlock()
	var fetches errgroup.Group
	fetches.SetLimit(queriesAtOnce)
	for name, child := range entries {
		if p := path.Join(p, name); c.layout.Role(p) == repo.State {
			fetches.Go(func() error { c.updateState(ctx, child, p); return nil })
		}
	}
	_ = fetches.Wait()
}
