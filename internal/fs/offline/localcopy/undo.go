package localcopy

import (
	"fmt"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// UndoLog leads from the cached state of the kept paths back to their last complete one. Other nodes' changes enter the
// cache one by one, as programs ask for them. The log has what they have replaced, until a refresh has fetched the rest.
// This machine's own changes belong to both states.
type UndoLog struct {
	mu      *sync.Mutex // Copy.mu
	store   *store
	tree    *tree
	pending *pendingSet
	repos   *repositories

	versions map[ids.Inode]*version // by the volume's inode number
	names    map[Link]*oldName
	added    map[ids.Inode]bool // nodes that the complete state lacks, whose changes need no record
	outdated bool               // a program may have seen a version that is not cached
	paused   bool
	round    *round // of the refresh in progress, or nil
	// changedRepos has the tops of the repositories that other nodes have changed. The value says that a round has since
	// found no difference in one.
	changedRepos map[*node]bool
	late         map[*node]bool // those that a CatchUp could not complete
}

// oldName is a directory entry of the complete state.
type oldName struct {
	Remote ids.Inode `cbor:"1,keyasint,omitempty"` // 0: the name was absent
	// Needed is a node that had the name later, and in or below which this machine has made a change.
	Needed ids.Inode `cbor:"2,keyasint,omitempty"`
}

func newUndoLog(mu *sync.Mutex, s *store, t *tree, pending *pendingSet, repos *repositories) *UndoLog {
	return &UndoLog{mu: mu, store: s, tree: t, pending: pending, repos: repos, versions: map[ids.Inode]*version{},
		names: map[Link]*oldName{}, added: map[ids.Inode]bool{}, changedRepos: map[*node]bool{}, late: map[*node]bool{}}
}

func (u *UndoLog) empty() bool { return len(u.versions)+len(u.names) == 0 }

// Partial reports whether programs may have seen changes to the kept paths that are not completely cached.
func (u *UndoLog) Partial() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.outdated || !u.empty()
}

// recordDifference tells the round and the node's repository that a kept node differs, or has just differed, from
// the volume's.
func (u *UndoLog) recordDifference(n *node) {
	if !n.Kept {
		return
	}
	if u.round != nil {
		u.round.changed[n] = true
	}
	inside := n.name()
	if n.isDir() {
		inside = Link{Dir: n.ID}
	}
	if r, _ := u.repos.locate(inside); r.top != nil {
		u.changedRepos[r.top] = false
		r.top.differences++
	}
}

// verifyRepositories takes the result of a round that has found differences.
func (u *UndoLog) verifyRepositories(changed []*node) {
	for top := range u.changedRepos {
		u.changedRepos[top] = true
	}
	for _, n := range changed {
		u.recordDifference(n)
	}
}

// markStale records that the volume has a newer version of a file.
func (u *UndoLog) markStale(n *node) {
	if !n.stale {
		n.stale, u.outdated = true, u.outdated || n.Kept
		u.recordDifference(n)
	}
}

// saveNode is called before another node's change replaces or drops a node's version.
func (u *UndoLog) saveNode(n *node) {
	if n.Kept {
		u.recordDifference(n)
		u.saveVersion(n)
	}
}

func (u *UndoLog) saveVersion(n *node) {
	if u.paused || n.Remote == 0 || u.pending.isDisconnected() && n.edited() {
		return
	}
	u.tree.seal(n)
	v := n.Cur
	if u.pending.isDisconnected() {
		v = *n.base()
	}
	if v.Attr.Nlink == 0 || n.isFile() && v.Data == nil {
		return
	}
	if u.round != nil && u.round.versions[n.Remote] == nil {
		u.round.versions[n.Remote] = &v
	}
	if u.versions[n.Remote] == nil && !u.added[n.ID] {
		u.putVersion(n.Remote, &v)
	}
}

// saveName is called before another node's change replaces or drops a name.
func (u *UndoLog) saveName(l Link) {
	d, n := u.tree.node(l.Dir), u.tree.at(l)
	if u.recordDifference(d); u.paused || !d.Kept || !d.Complete || u.added[d.ID] {
		return
	}
	if u.pending.isDisconnected() {
		n = u.pending.was(l)
	}
	old := &oldName{}
	if n != nil {
		old.Remote = n.Remote
		u.saveVersion(n)
	}
	if u.names[l] == nil {
		u.putName(l, old)
	}
}

// learningName is called after saveName with the node, or nil, that is about to get the name.
func (u *UndoLog) learningName(l Link, n *node) {
	switch old := u.names[l]; {
	case n == nil && old != nil && *old == oldName{}:
		u.dropName(l)
	case n != nil && !n.Kept && u.tree.node(l.Dir).Kept: // until the next walk knows better
		u.setKept(n, true)
		u.added[n.ID] = old != nil || u.added[l.Dir]
	}
}

func (u *UndoLog) putVersion(remote ids.Inode, v *version) {
	u.versions[remote] = v
	u.store.put(tagOldVersion, uint64(remote), "", v)
}

func (u *UndoLog) putName(l Link, old *oldName) {
	u.names[l] = old
	u.store.put(tagOldName, uint64(l.Dir), l.Name, old)
}

func (u *UndoLog) dropVersion(remote ids.Inode) {
	if u.round != nil {
		delete(u.round.versions, remote)
	}
	if u.versions[remote] != nil {
		delete(u.versions, remote)
		u.store.put(tagOldVersion, uint64(remote), "", nil)
	}
}

func (u *UndoLog) dropName(l Link) {
	if u.names[l] != nil {
		delete(u.names, l)
		u.store.put(tagOldName, uint64(l.Dir), l.Name, nil)
	}
}

// reset makes the cached state the complete one, and ends the round.
func (u *UndoLog) reset() {
	u.round = nil
	for remote := range u.versions {
		u.dropVersion(remote)
	}
	for l := range u.names {
		u.dropName(l)
	}
	clear(u.added)
	clear(u.changedRepos)
	clear(u.late)
}

func (u *UndoLog) loadVersion(remote ids.Inode, data []byte) error {
	u.versions[remote] = &version{}
	return wire.Unmarshal(data, u.versions[remote])
}

func (u *UndoLog) loadName(l Link, data []byte) error {
	if u.tree.node(l.Dir) == nil {
		return fmt.Errorf("old entry %q belongs to the missing directory %d", l.Name, l.Dir)
	}
	u.names[l] = &oldName{}
	return wire.Unmarshal(data, u.names[l])
}

// nodes returns the nodes that a rollback may give a name.
func (u *UndoLog) nodes() (list []*node) {
	for _, old := range u.names {
		list = append(list, u.tree.remoteNode(old.Remote), u.tree.node(old.Needed))
	}
	return slices.DeleteFunc(list, func(n *node) bool { return n == nil })
}

// markNodes protects the nodes of the log from a sweep.
func (u *UndoLog) markNodes(mark func(*node)) {
	for _, n := range u.nodes() {
		mark(n)
	}
	for l := range u.names {
		mark(u.tree.node(l.Dir))
	}
}

// markContent does the same for its content.
func (u *UndoLog) markContent(mark func(*content)) {
	for _, v := range u.versions {
		mark(v.Data)
	}
	if u.round != nil {
		for _, v := range u.round.versions {
			mark(v.Data)
		}
	}
}

// behind reports whether a repository is known to be incomplete, and worth waiting for.
func (u *UndoLog) behind(top *node) bool {
	verified, changed := u.changedRepos[top]
	return changed && !verified && !u.late[top]
}

// setKept says whether a node belongs to the kept paths.
func (u *UndoLog) setKept(n *node, kept bool) {
	if n.Kept != kept {
		n.Kept = kept
		u.recordDifference(n) // no round has watched it so far
		u.tree.markUnsaved(n)
	}
}

// forgetNode is called for a node that a sweep has deleted.
func (u *UndoLog) forgetNode(id ids.Inode) { delete(u.added, id) }

// withoutRecording calls f, and logs none of the names and versions that f replaces.
func (u *UndoLog) withoutRecording(f func()) {
	u.paused = true
	f()
	u.paused = false
}

// beginRound makes r collect the differences that are found from now on.
func (u *UndoLog) beginRound(r *round) { u.round = r }

// inRound reports whether a refresh is comparing the kept paths with the volume.
func (u *UndoLog) inRound() bool { return u.round != nil }

// endRound stops collecting differences. It returns false if a rollback has ended r already.
func (u *UndoLog) endRound(r *round) bool {
	intact := u.round == r
	u.round = nil
	return intact
}

// acceptRound makes the state at the beginning of a round, which has found no difference, the complete one.
func (u *UndoLog) acceptRound(r *round) {
	u.reset()
	for remote, v := range r.versions {
		u.putVersion(remote, v)
	}
	u.verifyRepositories(r.changes())
	u.outdated = len(r.changed) > 0
}

// setLate says whether further locks leave a repository to the refresh, because a CatchUp could not complete it.
func (u *UndoLog) setLate(top *node, late bool) { u.late[top] = late }
