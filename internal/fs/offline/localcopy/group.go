package localcopy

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
func (p *pendingSet) members(stem Link) (links []Link) {
	for _, s := range suffixes {
		l := Link{stem.Dir, stem.Name + s}
		if len(l.Name) <= meta.MaxName && !p.concernsDir(l) {
			links = append(links, l)
		}
	}
	return links
}

func (p *pendingSet) concernsDir(l Link) bool {
	now, was := p.tree.at(l), p.was(l)
	return now != nil && now.isDir() || was != nil && was.isDir()
}

// grouped reports whether this machine knows more than the main file of a group.
func (p *pendingSet) grouped(stem Link) bool {
	return slices.ContainsFunc(p.members(stem), func(l Link) bool { return l != stem && (p.tree.at(l) != nil || p.was(l) != nil) })
}

// rewritten reports whether a name has other content here than in its base.
func (p *pendingSet) rewritten(l Link) bool {
	n := p.tree.at(l)
	return n != p.was(l) || n != nil && n.edited()
}

// changedGroups returns the stems of all changed files.
func (p *pendingSet) changedGroups() []Link {
	links := p.changedLinks()
	for _, n := range p.dirtyNodes() {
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
	members := r.pending.members(stem)
	delete(r.undecided, stem)
	if !slices.ContainsFunc(members, r.pending.rewritten) || r.waits(stem) {
		return
	}
	if !r.pending.grouped(stem) && !slices.ContainsFunc(members, func(l Link) bool { return l != stem && r.at(l) != 0 }) {
		return
	}
	var clashes []Link
	for _, l := range members {
		now, was, ino := r.tree.at(l), r.pending.was(l), r.at(l)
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
		agree := r.pending.rewritten(l) && (now == nil && ino == 0 || now != nil && r.same(ino, now, askSameAsCur))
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
			if n := r.tree.at(l); n != nil {
				r.pending.pinBase(n) // the commit depends on it, so its base must be current
			}
		}
		return
	}
	name := r.copyName(stem)
	c := r.conflicts.report(stem, RemovedHere, "", nil)
	c.Grouped = true
	revoked := revokedRights(r.pending.was(stem), r.version(r.at(stem)))
	for _, l := range members {
		n := r.tree.at(l)
		if n == nil || (!n.cached() || r.yielded[l]) && !r.pending.rewritten(l) {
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
