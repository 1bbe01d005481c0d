package mirror

import (
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// UndoLog leads from the cached state of the kept paths back to their last complete one. Other nodes' changes enter the
// cache one by one, as programs ask for them. The log has what they have replaced, until a refresh has fetched the rest.
// This machine's own changes belong to both states.
//
// Mirror.mu guards it, and only the exported methods take that lock.
type UndoLog struct {
	m        *Mirror
	versions map[ids.Inode]*version // by the volume's inode number
	names    map[Link]*oldName
	added    map[ids.Inode]bool // nodes that the complete state lacks, whose changes need no record
	outdated bool               // a program may have seen a version that is not cached
	paused   bool
	round    *round // of the refresh in progress, or nil
	// repos has the tops of the repositories that other nodes have changed. The value says that a round has since found
	// no difference in one.
	repos map[*node]bool
	late  map[*node]bool // those that a CatchUp could not complete
}

// oldName is a directory entry of the complete state.
type oldName struct {
	Remote ids.Inode `cbor:"1,keyasint,omitempty"` // 0: the name was absent
	// Needed is a node that had the name later, and in or below which this machine has made a change.
	Needed ids.Inode `cbor:"2,keyasint,omitempty"`
}

func newUndoLog(m *Mirror) *UndoLog {
	return &UndoLog{m: m, versions: map[ids.Inode]*version{}, names: map[Link]*oldName{}, added: map[ids.Inode]bool{}, repos: map[*node]bool{},
		late: map[*node]bool{}}
}

func (u *UndoLog) empty() bool { return len(u.versions)+len(u.names) == 0 }

// Partial reports whether programs may have seen changes to the kept paths that are not completely cached.
func (u *UndoLog) Partial() bool {
	u.m.mu.Lock()
	defer u.m.mu.Unlock()
	return u.outdated || !u.empty()
}

// notice records that a node differs, or has just differed, from the volume's.
func (u *UndoLog) notice(n *node) {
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
	if r, _ := u.m.repos.locate(inside); r.top != nil {
		u.repos[r.top] = false
		r.top.notices++
	}
}

// verifyRepositories takes the result of a round that has found differences.
func (u *UndoLog) verifyRepositories(changed []*node) {
	for top := range u.repos {
		u.repos[top] = true
	}
	for _, n := range changed {
		u.notice(n)
	}
}

// markStale records that the volume has a newer version of a file.
func (u *UndoLog) markStale(n *node) {
	if !n.stale {
		n.stale, u.outdated = true, u.outdated || n.Kept
		u.notice(n)
	}
}

// saveNode is called before another node's change replaces or drops a node's version.
func (u *UndoLog) saveNode(n *node) {
	if n.Kept {
		u.notice(n)
		u.saveVersion(n)
	}
}

func (u *UndoLog) saveVersion(n *node) {
	m := u.m
	if u.paused || n.Remote == 0 || m.head.Disconnected && n.edited() {
		return
	}
	m.seal(n)
	v := n.Cur
	if m.head.Disconnected {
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
	m := u.m
	d, n := m.nodes[l.Dir], m.at(l)
	if u.notice(d); u.paused || !d.Kept || !d.Complete || u.added[d.ID] {
		return
	}
	if m.head.Disconnected {
		n = m.was(l)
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

// learned is called after saveName with the node, or nil, that is about to get the name.
func (u *UndoLog) learned(l Link, n *node) {
	switch old := u.names[l]; {
	case n == nil && old != nil && *old == oldName{}:
		u.dropName(l)
	case n != nil && !n.Kept && u.m.nodes[l.Dir].Kept: // until the next walk knows better
		u.m.setKept(n, true)
		u.added[n.ID] = old != nil || u.added[l.Dir]
	}
}

func (u *UndoLog) putVersion(remote ids.Inode, v *version) {
	u.versions[remote] = v
	u.m.store.put(tagOldVersion, uint64(remote), "", v)
}

func (u *UndoLog) putName(l Link, old *oldName) {
	u.names[l] = old
	u.m.store.put(tagOldName, uint64(l.Dir), l.Name, old)
}

func (u *UndoLog) dropVersion(remote ids.Inode) {
	if u.round != nil {
		delete(u.round.versions, remote)
	}
	if u.versions[remote] != nil {
		delete(u.versions, remote)
		u.m.store.put(tagOldVersion, uint64(remote), "", nil)
	}
}

func (u *UndoLog) dropName(l Link) {
	if u.names[l] != nil {
		delete(u.names, l)
		u.m.store.put(tagOldName, uint64(l.Dir), l.Name, nil)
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
	clear(u.repos)
	clear(u.late)
}

func (u *UndoLog) loadVersion(remote ids.Inode, data []byte) error {
	u.versions[remote] = &version{}
	return wire.Unmarshal(data, u.versions[remote])
}

func (u *UndoLog) loadName(l Link, data []byte) error {
	if u.m.nodes[l.Dir] == nil {
		return fmt.Errorf("old entry %q belongs to the missing directory %d", l.Name, l.Dir)
	}
	u.names[l] = &oldName{}
	return wire.Unmarshal(data, u.names[l])
}

// nodes returns the nodes that a rollback may give a name.
func (u *UndoLog) nodes() (list []*node) {
	for _, old := range u.names {
		list = append(list, u.m.byRemote[old.Remote], u.m.nodes[old.Needed])
	}
	return slices.DeleteFunc(list, func(n *node) bool { return n == nil })
}

// markNodes protects the nodes of the log from a sweep.
func (u *UndoLog) markNodes(mark func(*node)) {
	for _, n := range u.nodes() {
		mark(n)
	}
	for l := range u.names {
		mark(u.m.nodes[l.Dir])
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
