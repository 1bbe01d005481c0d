package localcopy

import (
	"slices"

	"github.com/unum-os/unum/internal/fs/offline/repo"
)

// repository is a directory whose files belong together. The zero value is none.
type repository struct {
	top    *node
	layout *repo.Layout
}

// repositories finds the repositories in the tree, and knows which of them have pending changes.
type repositories struct {
	tree    *tree
	pending *pendingSet

	unsent map[*node]bool // the tops of those whose state has pending changes; nil until it is needed
}

// layout also recognises a repository that this machine has removed.
func (rs *repositories) layout(d *node) *repo.Layout {
	if !d.isDir() {
		return nil
	}
	return repo.Detect(d.name().Name, func(name string) bool {
		return d.entries[name] != nil || d.changed[name]
	})
}

// locate returns the repository that a name belongs to, and its path there. Only Git's can contain others.
func (rs *repositories) locate(l Link) (found repository, path string) {
	for d, i := rs.tree.node(l.Dir), 0; d != nil && i < maxDepth; d, i = rs.tree.node(d.name().Dir), i+1 {
		if layout := rs.layout(d); layout != nil && (found.top == nil || layout != repo.Git) {
			found = repository{d, layout}
		}
	}
	if found.top == nil {
		return found, ""
	}
	for path = l.Name; l.Dir != found.top.ID; path = l.Name + "/" + path {
		l = rs.tree.node(l.Dir).name()
	}
	return found, path
}

// changed lists the repositories that the pending changes concern, inner ones first.
func (rs *repositories) changed() (list []repository) {
	links, depths := rs.pending.changedLinks(), map[repository]int{}
	for _, n := range rs.pending.dirtyNodes() {
		links = append(links, n.names...)
	}
	for _, l := range links {
		if r, _ := rs.locate(l); r.top != nil && depths[r] == 0 {
			list, depths[r] = append(list, r), len(rs.tree.path(r.top.name()))
		}
	}
	slices.SortStableFunc(list, func(a, b repository) int { return depths[b] - depths[a] })
	return list
}

// depends reports whether a path is part of the state from which a repository's changes start.
func (r repository) depends(path string) bool {
	if r.top == nil {
		return false
	}
	role := r.layout.Role(path)
	return role == repo.State || role == repo.Other && r.layout != repo.Git
}

// recordChange records a change of names or their files.
func (rs *repositories) recordChange(links ...Link) {
	if rs.unsent == nil {
		return
	}
	for _, l := range links {
		if r, path := rs.locate(l); !rs.unsent[r.top] && r.depends(path) {
			rs.unsent[r.top] = true
		}
	}
}

// frozen reports whether a name must stay as it is cached, because a fetch would mix the volume's side of a repository
// into this machine's. What is not cached may still be fetched.
func (rs *repositories) frozen(l Link) bool {
	if rs.unsent == nil {
		rs.unsent = map[*node]bool{}
		rs.recordChange(rs.pending.changedLinks()...)
		for n := range rs.pending.allDirty() {
			if n.edited() {
				rs.recordChange(n.names...)
			}
		}
	}
	if len(rs.unsent) == 0 {
		return false
	}
	r, path := rs.locate(l)
	switch n := rs.tree.at(l); {
	case !rs.unsent[r.top]:
		return false
	case n == nil:
		return rs.tree.node(l.Dir).Complete && r.depends(path)
	default:
		return (n.cached() || n.isDir()) && (r.depends(path) || r.layout.Role(path) == repo.Object)
	}
}

// forgetUnsent makes frozen find the repositories with pending changes anew.
func (rs *repositories) forgetUnsent() { rs.unsent = nil }
