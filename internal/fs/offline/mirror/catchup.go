package mirror

import (
	"context"
	"maps"
	"path"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/offline/repo"
)

// CatchUp fetches other nodes' changes to a repository before a program takes its lock. The program's changes then
// start from the present state, and everything that they refer to survives a rollback.
type CatchUp struct {
	m *Mirror
	repository
}

// CatchUpFor returns nil unless the creation of a name locks a repository that may be outdated.
func (u *UndoLog) CatchUpFor(l Link) *CatchUp {
	u.m.mu.Lock()
	defer u.m.mu.Unlock()
	r, p := u.m.repos.locate(l)
	if r.top == nil || r.layout.Role(p) != repo.Lock || r.layout == repo.Git && !u.behind(r.top) {
		return nil
	}
	return &CatchUp{u.m, r}
}

// behind reports whether a repository is known to be incomplete, and worth waiting for.
func (u *UndoLog) behind(top *node) bool {
	verified, changed := u.repos[top]
	return changed && !verified && !u.late[top]
}

// Run fetches until ctx ends. It reports whether the repository has stayed incomplete. After a deadline, or if the
// repository keeps changing, further locks leave it to the refresh.
func (c *CatchUp) Run(ctx context.Context) (incomplete bool) {
	m, u := c.m, c.m.Undo
	if c.layout != repo.Git { // the rebase would take any outdated file for a conflict
		c.updateState(ctx, c.top, "")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !u.behind(c.top) || !m.keptWhole(c.top) {
		return false
	}
	from := c.top
	if d := m.workingTree(c.top); m.keptWhole(d) {
		from = d
	}
	for walks := 0; walks < maxWalks && ctx.Err() == nil; walks, from = walks+1, c.top {
		before, w, a := c.top.notices, newHoardWalk(ctx, m, queriesAtOnce, m.cfg.Limit()), from.attr()
		m.mu.Unlock()
		w.visit(&Kept{Subtree: true}, "", a)
		_ = w.fetches.Wait() // a failure counts as a notice
		if m.mu.Lock(); c.top.notices == before && ctx.Err() == nil {
			u.acceptVerified(c.top)
			return false
		}
	}
	u.late[c.top] = ctx.Err() != context.Canceled
	return true
}

// updateState brings the known files of role repo.State up to date. What it misses, the rebase finds.
func (c *CatchUp) updateState(ctx context.Context, n *node, p string) {
	m := c.m
	m.mu.Lock()
	fill := n.isDir() || n.cached()
	if m.mu.Unlock(); !fill {
		_, _ = m.Restat(ctx, n.ID)
	} else if err := m.Fill(ctx, n.ID); err != nil && !errs.Has(err, errs.Busy) {
		return
	}
	m.mu.Lock()
	entries := maps.Clone(n.entries)
	m.mu.Unlock()
	var fetches errgroup.Group
	fetches.SetLimit(queriesAtOnce)
	for name, child := range entries {
		if p := path.Join(p, name); c.layout.Role(p) == repo.State {
			fetches.Go(func() error { c.updateState(ctx, child, p); return nil })
		}
	}
	_ = fetches.Wait()
}

// keptWhole reports whether everything below a directory is kept.
func (m *Mirror) keptWhole(d *node) bool {
	p := path.Join("/", m.path(d.name()))
	for p != "/" && !m.head.kept[p] {
		p = path.Dir(p)
	}
	return m.head.kept[p]
}

// workingTree returns the directory that has a repository and the files that it tracks.
func (m *Mirror) workingTree(top *node) *node {
	if len(top.names) > 0 && strings.HasPrefix(top.name().Name, ".") { // as in .git and .hg
		return m.parent(top)
	}
	return top
}
