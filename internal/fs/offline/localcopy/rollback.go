package localcopy

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/offline/repo"
)

// RolledBack lists what a rollback has changed.
type RolledBack struct {
	Names []Link
	Nodes []ids.Inode
	// Withdrawn are files that programs have open in a newer version. Writes through those handles must fail.
	Withdrawn []ids.Inode
}

// RollBack returns the kept paths to their last complete state, with this machine's changes. It is for a volume that
// has become unreachable. A connected Copy stays as it is.
func (c *Copy) RollBack() RolledBack {
	c.mu.Lock()
	empty := c.Undo.empty()
	c.mu.Unlock()
	if empty {
		return RolledBack{}
	}
	c.merging.Lock()
	defer c.merging.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.pending.isDisconnected() {
		return RolledBack{}
	}
	return c.rollBack()
}

func (c *Copy) rollBack() RolledBack {
	c.Cache.dropIdleBases()
	return c.Undo.rollBack()
}

// rollback only makes the cache older. It creates no pending change, so it cannot harm the volume.
type rollback struct {
	*UndoLog
	done   RolledBack
	unsent map[*node]bool // the tops of the repositories with pending changes
}

// rollBack restores the logged names and versions, and empties the log.
func (u *UndoLog) rollBack() RolledBack {
	r := &rollback{UndoLog: u, unsent: map[*node]bool{}}
	for _, changed := range u.repos.changed() {
		r.unsent[changed.top] = true
	}
	links := slices.SortedFunc(maps.Keys(u.names), func(a, b Link) int { return cmp.Or(cmp.Compare(a.Dir, b.Dir), cmp.Compare(a.Name, b.Name)) })
	links = slices.DeleteFunc(links, func(l Link) bool { return u.pending.changeAt(l) != nil || r.pendingNeeds(l) })
	for _, remote := range slices.Sorted(maps.Keys(u.versions)) {
		r.restoreVersion(remote, *u.versions[remote])
	}
	for _, l := range links { // all first, because directories may have changed places
		r.setName(l, nil)
	}
	for _, l := range links {
		r.restoreName(l, u.tree.remoteNode(u.names[l].Remote))
	}
	for _, l := range links {
		if n := u.tree.node(u.names[l].Needed); n != nil && len(n.names) == 0 && (n.isDir() || n.cached()) {
			r.restoreName(l, n)
			r.hideUncached(n)
		}
	}
	u.outdated = u.outdated || !u.empty()
	u.reset()
	return r.done
}

// pendingNeeds reports whether the pending changes to a database or a repository fit no older state of a name.
func (r *rollback) pendingNeeds(l Link) bool {
	if in, path := r.repos.locate(l); r.unsent[in.top] {
		n := r.tree.at(l)
		return in.layout != repo.Git || strings.HasPrefix(path, "objects/") && n != nil && (n.isDir() || n.cached())
	}
	return !r.pending.concernsDir(l) && slices.ContainsFunc(without(r.pending.members(stemOf(l)), l), r.pending.rewritten)
}

func (r *rollback) restoreVersion(remote ids.Inode, old version) {
	n := r.tree.remoteNode(remote)
	if n == nil {
		r.tree.add(remote, old).Kept = true
		return
	}
	now := n.base().Attr
	switch {
	case n.Cur.kind() != old.kind() || n.edited() || r.pending.isPlanned(n.ID) || slices.ContainsFunc(n.names, r.pendingNeeds):
		return
	case n.cached() && n.alive() && now.Ctime == old.Attr.Ctime, n.Base != nil && !n.isFile():
		return
	case n.opens > 0 && n.isFile() && (now.Size != old.Attr.Size || now.Size > 0 && now.Mtime != old.Attr.Mtime):
		if r.done.Withdrawn = append(r.done.Withdrawn, n.ID); n.Base == nil {
			n = r.withdraw(n)
		}
	}
	if b := n.Base; b == nil {
		n.Cur = old
	} else { // only its names or attributes have pending changes
		for _, v := range []*version{b, &n.Cur} {
			v.Data, v.Attr.Size, v.Attr.Mtime, v.Attr.Ctime = old.Data, old.Attr.Size, old.Attr.Mtime, old.Attr.Ctime
		}
		n.Stamps, n.Unstamped = nil, nil // they describe later content
	}
	r.tree.setData(n, old.Data)
	n.Filled, n.tenure, n.stale = 0, 0, n.isFile()
	r.tree.touch(n)
	r.done.Nodes = append(r.done.Nodes, n.ID)
}

// withdraw gives the place of an open file to a new node, so that no program reads parts of two versions.
func (r *rollback) withdraw(n *node) *node {
	remote := n.Remote
	r.tree.bind(n, 0)
	successor := r.tree.add(remote, n.Cur)
	for _, l := range n.names {
		r.setName(l, successor)
		if old := r.names[l]; old != nil && old.Needed == n.ID {
			old.Needed = successor.ID
		}
	}
	successor.Kept, n.Cur.Attr.Nlink, n.withdrawn = n.Kept, 0, true
	return successor
}

func (r *rollback) restoreName(l Link, n *node) {
	d := r.tree.node(l.Dir)
	d.Complete = true
	if n == nil || !n.alive() || !d.alive() || n.isDir() && r.tree.within(d, n) {
		return
	}
	if n.isDir() && len(n.names) > 0 {
		if r.pending.changeAt(n.name()) != nil {
			return
		}
		r.setName(n.name(), nil)
	}
	r.setName(l, n)
	n.Cur.Attr.Nlink = max(n.Cur.Attr.Nlink, uint32(len(n.names)))
}

func (r *rollback) setName(l Link, n *node) {
	d := r.tree.node(l.Dir)
	r.tree.setEntry(l, n)
	d.Filled = 0
	r.tree.touch(d)
	r.done.Names = append(r.done.Names, l)
}

// hideUncached reduces a directory that the complete state lacks to what can be read.
func (r *rollback) hideUncached(d *node) {
	if !d.isDir() || r.tree.foreign(d) {
		return
	}
	d.Complete, d.Filled = true, 0
	r.tree.touch(d)
	for name, n := range d.entries {
		if l := (Link{d.ID, name}); n.isDir() {
			r.hideUncached(n)
		} else if !n.cached() && n.Base == nil && r.pending.changeAt(l) == nil {
			r.setName(l, nil)
		}
	}
}
