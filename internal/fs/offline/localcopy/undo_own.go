package localcopy

import "github.com/unum-os/unum/internal/fs/offline/repo"

// This file has the rules for changes that this machine makes while the undo log is not empty. Such a change survives a
// rollback. In a database or a repository it depends on the other files, so those survive too. If they are not all
// cached, the change is logged instead, and a rollback hides it once the volume has it.

// changingName is called before this machine makes a name lead to n, which may be nil.
func (u *UndoLog) changingName(l Link, n *node) {
	d := u.tree.node(l.Dir)
	d.Filled = 0 // its next ctime is no sign of another node's work
	switch {
	case u.empty():
	case u.acceptCompanions(l):
		u.dropName(l)
		u.keepReachable(d)
		delete(u.added, idOf(n))
	default:
		u.saveName(l)
	}
}

// changingContent is called before this machine changes a file's content.
func (u *UndoLog) changingContent(n *node) {
	switch {
	case u.empty():
	case len(n.names) == 0 || u.acceptCompanions(n.name()):
		u.dropVersion(n.Remote)
		u.keepReachable(n)
	default:
		u.saveNode(n)
	}
}

// keepReachable keeps a node reachable after a rollback.
func (u *UndoLog) keepReachable(n *node) {
	for ; n != nil && len(n.names) > 0; n = u.tree.parent(n) {
		delete(u.added, n.ID)
		if old := u.names[n.name()]; old != nil && old.Needed != n.ID {
			u.putName(n.name(), &oldName{old.Remote, n.ID})
		}
	}
}

// acceptCompanions makes the files that belong with a name part of the complete state, if they are all cached.
func (u *UndoLog) acceptCompanions(l Link) bool {
	if r, path := u.repos.locate(l); r.top != nil && r.top.Kept {
		role := r.layout.Role(path)
		return role == repo.Lock || role == repo.Scratch || u.acceptRepository(r.top)
	}
	if u.pending.concernsDir(l) {
		return true
	}
	others := without(u.pending.members(stemOf(l)), l)
	for _, other := range others {
		if !whollyCached(u.tree.at(other)) {
			return false
		}
	}
	for _, other := range others {
		u.dropName(other)
		u.accept(u.tree.at(other))
	}
	return true
}

// acceptRepository accepts a repository that a round has verified, and what is cached of its working tree.
func (u *UndoLog) acceptRepository(top *node) bool {
	if verified, changed := u.changedRepos[top]; !verified {
		return !changed
	}
	u.acceptVerified(top)
	return true
}

func (u *UndoLog) acceptVerified(top *node) {
	delete(u.changedRepos, top)
	delete(u.late, top)
	top = u.tree.workingTree(top)
	for l := range u.names {
		if u.tree.within(u.tree.node(l.Dir), top) && whollyCached(u.tree.at(l)) {
			u.dropName(l)
		}
	}
	u.accept(top)
}

// accept makes the cached versions of a node, and of those below it, part of the complete state.
func (u *UndoLog) accept(n *node) {
	if n != nil && n.cached() {
		delete(u.added, n.ID)
		u.dropVersion(n.Remote)
		for _, child := range n.entries {
			u.accept(child)
		}
	}
}

// whollyCached reports whether nothing is known to be missing or outdated in or below a node, which may be nil.
func whollyCached(n *node) bool {
	if n == nil {
		return true
	}
	for _, child := range n.entries {
		if !whollyCached(child) {
			return false
		}
	}
	return n.cached() && !n.stale
}
