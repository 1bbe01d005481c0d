package localcopy

import (
	"fmt"
	"maps"
	"slices"
)

// dirMovedThere keeps the files of a directory that the volume has moved and this machine removed. It must see all
// names before dirMovedHere, which forgets what they led to. Both precede the rules that judge files singly.
func (r *rebase) dirMovedThere(l Link) {
	was, now := r.pending.was(l), r.tree.at(l)
	if was == now {
		return
	}
	if was != nil && was.isDir() && len(r.pending.additions(was)) == 0 && r.theirs(was) != nil && !r.leadsTo(l, was) && !r.blind {
		if r.dropRemovals(was); r.at(l) == 0 {
			r.conflicts.report(l, RenamedThere, "", nil).Detail = "the directory keeps its files where the cluster has it"
			r.pending.setBase(l, nil, nil)
		}
	}
}

// dirMovedHere keeps the files of a directory that this machine has moved and the volume removed.
func (r *rebase) dirMovedHere(l Link) {
	now := r.tree.at(l)
	if now == nil || now == r.pending.was(l) || !now.isDir() || !r.gone(now) || r.blind {
		return
	}
	if now.descend(r.lacking); !r.blind {
		r.conflicts.report(l, RemovedThere, "", nil).Detail = "the directory was created again" + omission(r.recreate(now, r.lacking))
	}
}

// lacking reports whether the volume has no inode for a node.
func (s *survey) lacking(n *node) bool { return s.theirs(n) == nil }

// descend calls visit for what is cached below a directory, and enters the directories for which it returns true.
func (n *node) descend(visit func(*node) bool) {
	for _, child := range n.entries {
		if visit(child) {
			child.descend(visit)
		}
	}
}

// changedEntries lists a directory's changed entries.
func (n *node) changedEntries() (links []Link) {
	for _, name := range slices.Sorted(maps.Keys(n.changed)) {
		links = append(links, Link{n.ID, name})
	}
	return links
}

// dropRemovals forgets that this machine has removed the files below a directory. Moves out of it still apply.
func (r *rebase) dropRemovals(d *node) {
	for _, l := range d.changedEntries() {
		if was := r.pending.was(l); was != nil && r.tree.at(l) == nil && len(was.former) > len(r.pending.additions(was)) {
			r.cache.forgetEntry(l)
			d.Complete, d.Filled = false, 0
			r.tree.touch(d)
			r.dropRemovals(was)
		}
	}
}

// recreate turns a directory, and the chosen nodes below it, into new inodes. It returns how many of them it had to leave
// out or leave incomplete, because they are not cached.
func (r *rebase) recreate(top *node, chosen func(*node) bool) (missing int) {
	var visit func(d *node)
	visit = func(d *node) {
		for _, name := range slices.Sorted(maps.Keys(d.entries)) {
			l, n := Link{d.ID, name}, d.entries[name]
			switch {
			case r.tree.foreign(n) || !chosen(n):
				continue
			case n.isDir():
				visit(n)
			case !n.cached():
				missing++
				continue
			case n.Remote != 0:
				r.separate(n, func(l Link) bool { return n.edited() || r.tree.within(r.tree.node(l.Dir), top) })
			}
			r.pending.setBase(l, nil, nil)
		}
		if !d.Complete {
			missing++
		}
		if d.Remote != 0 {
			r.split(d)
		}
	}
	visit(top)
	return missing
}

func omission(missing int) string {
	if missing == 0 {
		return ""
	}
	return fmt.Sprintf(", without %d files or directories that this machine had not cached", missing)
}

// separate is split for some of a file's names. Its other unchanged names stay with the volume's inode.
func (r *rebase) separate(n *node, takes func(Link) bool) {
	remote := n.Remote
	others := slices.DeleteFunc(slices.Clone(n.names), func(l Link) bool { return r.pending.changeAt(l) != nil || takes(l) })
	for _, l := range others {
		r.cache.forgetEntry(l)
	}
	r.split(n)
	for _, l := range others {
		r.cache.learn(l, r.tree.remoteNode(remote))
	}
}
