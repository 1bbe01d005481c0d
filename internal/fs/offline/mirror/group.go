package mirror

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/fs/meta"
)

// suffixes turn a database's name into those of the files that belong to it: SQLite's logs and index, and DuckDB's
// log. Such a group is committed at once, and conflicts as a whole.
var suffixes = []string{"", "-journal", "-wal", "-shm", ".wal"}

// stemOf returns the name of the main file in a name's group.
func stemOf(l Link) Link {
	for _, s := range suffixes[1:] {
		if stem, ok := strings.CutSuffix(l.Name, s); ok && strings.Trim(stem, ".") != "" {
			return Link{l.Dir, stem}
		}
	}
	return l
}

// members returns the possible names of a group. Directories belong to none.
func (m *Mirror) members(stem Link) (links []Link) {
	for _, s := range suffixes {
		l := Link{stem.Dir, stem.Name + s}
		if len(l.Name) <= meta.MaxName && !m.concernsDir(l) {
			links = append(links, l)
		}
	}
	return links
}

func (m *Mirror) concernsDir(l Link) bool {
	now, was := m.at(l), m.was(l)
	return now != nil && now.isDir() || was != nil && was.isDir()
}

// grouped reports whether this machine knows more than the main file of a group.
func (m *Mirror) grouped(stem Link) bool {
	return slices.ContainsFunc(m.members(stem), func(l Link) bool { return l != stem && (m.at(l) != nil || m.was(l) != nil) })
}

// rewritten reports whether a name has other content here than in its base.
func (m *Mirror) rewritten(l Link) bool {
	n := m.at(l)
	return n != m.was(l) || n != nil && n.edited()
}

// frozen reports whether a name and its file must stay as they are cached. A fetch would mix two versions of a group
// that is in use, or hide the volume's change from the rebase.
func (m *Mirror) frozen(l Link) bool {
	if m.head.Disconnected && m.repos.frozen(l) {
		return true
	}
	return m.head.Disconnected && !m.concernsDir(l) && slices.ContainsFunc(m.members(stemOf(l)), func(l Link) bool {
		n := m.at(l)
		return m.rewritten(l) || n != nil && m.pinned(n)
	})
}

func (m *Mirror) frozenNode(n *node) bool {
	return !n.isDir() && slices.ContainsFunc(n.names, m.frozen)
}

// siblings returns the other possible names of the group of a file, if it is a database or has such files.
func (m *Mirror) siblings(n *node, data *content) []Link {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(n.names) == 0 || !m.store.isSQLite(data) && !m.grouped(stemOf(n.name())) {
		return nil
	}
	return without(m.members(stemOf(n.name())), n.name())
}

// changedGroups returns the stems of all changed files.
func (m *Mirror) changedGroups() []Link {
	links := m.changedLinks()
	for _, n := range m.dirtyNodes() {
		if n.edited() {
			links = append(links, n.names...)
		}
	}
	seen := map[Link]bool{}
	stems := links[:0]
	for _, l := range links {
		if stem := stemOf(l); !seen[stem] {
			stems, seen[stem] = append(stems, stem), true
		}
	}
	return stems
}

// group moves all of this machine's files of a group to conflict names if both sides have changed any of them.
func (r *rebase) group(stem Link) {
	m := r.m
	members := m.members(stem)
	delete(r.undecided, stem)
	if !slices.ContainsFunc(members, m.rewritten) || r.waits(stem) {
		return
	}
	if !m.grouped(stem) && !slices.ContainsFunc(members, func(l Link) bool { return l != stem && r.at(l) != 0 }) {
		return
	}
	var clashes []Link
	for _, l := range members {
		now, was, ino := m.at(l), m.was(l), r.at(l)
		if r.version(ino); now != nil {
			r.edited(now)
			r.theirs(now)
		}
		if now != nil && now.edited() {
			for _, name := range now.names {
				r.at(name)
			}
		}
		if r.leadsTo(l, was) && !r.edited(was) {
			continue
		}
		agree := m.rewritten(l) && (now == nil && ino == 0 || now != nil && r.same(ino, now, askSameAsCur))
		if !agree {
			clashes = append(clashes, l)
		}
	}
	if r.blind {
		r.undecided[stem] = true // its bases stay, so the commit's guards refuse a group that the volume has changed
		return
	}
	if len(clashes) == 0 || r.onlyQueried(stem, clashes) {
		for _, l := range members {
			if n := m.at(l); n != nil {
				m.pinBase(n) // the commit depends on it, so its base must be current
			}
		}
		return
	}
	name := r.copyName(stem)
	c := m.report(stem, RemovedHere, "", nil)
	c.Grouped = true
	revoked := revokedRights(m.was(stem), r.version(r.at(stem)))
	for _, l := range members {
		n := m.at(l)
		if n == nil || (!n.cached() || r.yielded[l]) && !m.rewritten(l) {
			r.yield(l, "")
			continue
		}
		if n.Remote != 0 && n.cached() {
			renamed := !r.leadsTo(l, n) && !r.gone(n) && !r.edited(n) // a fetch may have added the volume's new name
			r.separate(n, func(name Link) bool {
				return slices.Contains(members, name) || n.edited() && (!renamed || r.at(name) != 0 && !r.leadsTo(name, n))
			})
		}
		n.restrict(revoked)
		c.Kind, c.Copy = BothChanged, name
		r.yield(l, name+l.Name[len(stem.Name):])
	}
}
