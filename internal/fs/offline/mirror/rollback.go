package mirror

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
// has become unreachable. A connected Mirror stays as it is.
func (u *UndoLog) RollBack() RolledBack {
	m := u.m
	m.mu.Lock()
	empty := u.empty()
	m.mu.Unlock()
	if empty {
		return RolledBack{}
	}
	m.merging.Lock()
	defer m.merging.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.head.Disconnected {
		return RolledBack{}
	}
	return u.rollBack()
}

// Withdrawn reports whether a rollback has taken a node's names, and left it to its open handles.
func (u *UndoLog) Withdrawn(id ids.Inode) bool {
	withdrawn, _ := view(u.m, id, false, func(n *node) (bool, error) { return n.withdrawn, nil })
	return withdrawn
}

// rollback only makes the cache older. It creates no pending change, so it cannot harm the volume.
type rollback struct {
	*UndoLog
	done   RolledBack
	unsent map[*node]bool // the tops of the repositories with pending changes
}

func (u *UndoLog) rollBack() RolledBack {
	m, r := u.m, &rollback{UndoLog: u, unsent: map[*node]bool{}}
	m.tidy()
	for _, changed := range m.repos.changed() {
		r.unsent[changed.top] = true
	}
	links := slices.SortedFunc(maps.Keys(u.names), func(a, b Link) int { return cmp.Or(cmp.Compare(a.Dir, b.Dir), cmp.Compare(a.Name, b.Name)) })
	links = slices.DeleteFunc(links, func(l Link) bool { return m.changes[l] != nil || r.pendingNeeds(l) })
	for _, remote := range slices.Sorted(maps.Keys(u.versions)) {
		r.restoreVersion(remote, *u.versions[remote])
	}
	for _, l := range links { // all first, because directories may have changed places
		r.setName(l, nil)
	}
	for _, l := range links {
		r.restoreName(l, m.byRemote[u.names[l].Remote])
	}
	for _, l := range links {
		if n := m.nodes[u.names[l].Needed]; n != nil && len(n.names) == 0 && (n.isDir() || n.cached()) {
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
	m := r.m
	if in, path := m.repos.locate(l); r.unsent[in.top] {
		n := m.at(l)
		return in.layout != repo.Git || strings.HasPrefix(path, "objects/") && n != nil && (n.isDir() || n.cached())
	}
	return !m.concernsDir(l) && slices.ContainsFunc(without(m.members(stemOf(l)), l), m.rewritten)
}

func (r *rollback) restoreVersion(remote ids.Inode, old version) {
	m := r.m
	n := m.byRemote[remote]
	if n == nil {
		m.add(remote, old).Kept = true
		return
	}
	now := n.base().Attr
	switch {
	case n.Cur.kind() != old.kind() || n.edited() || m.planned[n.ID] || slices.ContainsFunc(n.names, r.pendingNeeds):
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
	m.setData(n, old.Data)
	n.Filled, n.tenure, n.stale = 0, 0, n.isFile()
	m.touch(n)
	r.done.Nodes = append(r.done.Nodes, n.ID)
}

// withdraw gives the place of an open file to a new node, so that no program reads parts of two versions.
func (r *rollback) withdraw(n *node) *node {
	m, remote := r.m, n.Remote
	m.bind(n, 0)
	successor := m.add(remote, n.Cur)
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
	m := r.m
	d := m.nodes[l.Dir]
	d.Complete = true
	if n == nil || !n.alive() || !d.alive() || n.isDir() && m.within(d, n) {
		return
	}
	if n.isDir() && len(n.names) > 0 {
		if m.changes[n.name()] != nil {
			return
		}
		r.setName(n.name(), nil)
	}
	r.setName(l, n)
	n.Cur.Attr.Nlink = max(n.Cur.Attr.Nlink, uint32(len(n.names)))
}

func (r *rollback) setName(l Link, n *node) {
	d := r.m.nodes[l.Dir]
	r.m.setEntry(l, n)
	d.Filled = 0
	r.m.touch(d)
	r.done.Names = append(r.done.Names, l)
}

// hideUncached reduces a directory that the complete state lacks to what can be read.
func (r *rollback) hideUncached(d *node) {
	if !d.isDir() || r.m.foreign(d) {
		return
	}
	d.Complete, d.Filled = true, 0
	r.m.touch(d)
	for name, n := range d.entries {
		if l := (Link{d.ID, name}); n.isDir() {
			r.hideUncached(n)
		} else if !n.cached() && n.Base == nil && r.m.changes[l] == nil {
			r.setName(l, nil)
		}
	}
}
