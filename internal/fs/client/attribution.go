package client

import (
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Authors returns the registry of who uses files on this node.
func (t *Tree) Authors() *authors.Registry { return t.cfg.authors }

// JobEnded is authors.Registry.End.
func (t *Tree) JobEnded(j authors.Job, unlist func()) *authors.Author {
	a := t.cfg.authors.End(j, unlist)
	if a.Job().Opaque && (j.Restartable || j.Root != 0) { // a fence must find it until what the daemon wrote for it is committed
		for _, c := range t.unsettled(nil) {
			c.backlog.ledger.Add(authors.Use{Author: a})
		}
	}
	return a
}

// attributeName records the author of a name change. Locks are attributed through their handles.
func (bl *backlog) attributeName(a *authors.Author, op *meta.Op) {
	if op.Kind == meta.OpSetLock {
		return
	}
	for ino := range journal.Inodes(op) {
		bl.attributeChange(a, ino, ino == op.Unnames() || op.Kind == meta.OpRename && ino == op.Ino)
	}
}

// attributeChange records the author of an uncommitted change, unless it is nil.
func (bl *backlog) attributeChange(a *authors.Author, ino ids.Inode, rewrites bool) {
	if a == nil {
		return
	}
	u := authors.Use{Author: a, Ino: ino, Role: authors.Changer}
	if rewrites {
		u.Role |= authors.Rewriter
	}
	bl.ledger.Add(u)
}

// attributeClose keeps the use of a handle that is about to end, if it concerns uncommitted changes or a lock.
func (bl *backlog) attributeClose(h *handle) {
	if h == nil || h.author == nil {
		return
	}
	if u, dirty := h.use(); dirty || u.Role&authors.Locker != 0 {
		if h.writes() {
			u.Role |= authors.Closer
		}
		bl.ledger.Add(u)
	}
}

// use returns how the handle's author uses the inode, and whether that may have uncommitted changes.
func (h *handle) use() (u authors.Use, dirty bool) {
	in := h.in
	in.mu.Lock()
	defer in.mu.Unlock()
	u = authors.Use{Author: h.author, Ino: in.ino}
	if h.writes() {
		u.Role |= authors.Writer
	}
	if h.locks.Locked {
		u.Role |= authors.Locker
	}
	// The kernel does not say who has written to a mapping.
	if h.flags&accMode == syscall.O_RDWR && (in.changes.Dirty() || in.hold.MayComeBack() || in.changes.Late != nil) {
		u.Role |= authors.Changer | authors.Rewriter
	}
	return u, in.mayBeDirty()
}

// mayBeDirty also counts pages that are not invalidated yet, which may still be written back. The caller holds in.mu.
func (in *inode) mayBeDirty() bool {
	return in.hold.MayComeBack() || in.changes.Uncommitted() || in.changes.Late != nil
}

// uses returns the open files, and the uses that concern uncommitted changes.
func (lr *lossRecovery) uses() (uses []authors.Use) {
	for _, h := range lr.handles.all() { // first, because a close moves a use to the ledger
		if u, _ := h.use(); u.Author != nil {
			uses = append(uses, u)
		}
	}
	return append(uses, lr.backlog.ledger.Uses()...)
}

// harmUsers records that a file's mapped pages were lost.
func (lr *lossRecovery) harmUsers(in *inode) {
	for _, h := range lr.handles.all() {
		if h.in == in && h.author != nil {
			lr.cfg.authors.Harm(h.author)
		}
	}
}

// restartUsers kills the restartable jobs that had files open in a session that was lost without changes. Their
// blocked reads and writes fail, which they would mistake for a permanent error.
func (lr *lossRecovery) restartUsers(uses []authors.Use, why string) {
	if _, err := lr.cfg.authors.Running(); err != nil || lr.sess.Gone() {
		return
	}
	for _, u := range uses {
		if j := u.Author.Job(); j != nil && j.Restartable && !u.Author.Ended() {
			j.Kill("the node lost its session with the volume: " + why)
		}
	}
}
