package localcopy

import (
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Cache decides how what was read from the volume enters the tree. Pending changes and the versions that programs rely on
// take precedence, and the UndoLog learns of everything that is replaced. The Cache makes no call of the Remote.
type Cache struct {
	mu       *sync.Mutex          // Copy.mu
	isPinned func(ids.Inode) bool // Config.Pinned; may be nil
	tree     *tree
	pending  *pendingSet
	repos    *repositories
	undo     *UndoLog
}

// Observe caches attributes that the caller has read from the volume after a Tick, and returns the node's ID.
func (c *Cache) Observe(since Tick, a meta.Attr) ids.Inode {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.observe(since, a).ID
}

// ObserveName is Observe for the result of a lookup. Zero attributes mean that the name is absent.
func (c *Cache) ObserveName(since Tick, l Link, a meta.Attr) ids.Inode {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending.isDisconnected() && !c.pending.noCommitSince(since) {
		return 0
	}
	var n *node
	if a.Ino != 0 {
		n = c.observe(since, a)
	}
	if d, err := c.tree.use(l.Dir); err == nil && c.unchangedSince(d, since) {
		c.observeEntry(l, n)
	}
	return idOf(n)
}

// Intern returns the ID of an inode. It caches the attributes only if the inode is new.
func (c *Cache) Intern(a meta.Attr) ids.Inode {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.intern(a).ID
}

// Opened adds delta to the number of a node's open handles. Content is not evicted while it is open.
func (c *Cache) Opened(id ids.Inode, delta int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n, err := c.tree.use(id); err == nil {
		n.opens = max(n.opens+delta, 0)
		if delta > 0 && n.stale && !c.pending.isDisconnected() { // the program sees the newer version, and must never see this one again
			c.uncache(n)
		}
	}
}

// Orphan declares that the volume no longer has an unchanged file. Its open handles go on using the cached content.
func (c *Cache) Orphan(id ids.Inode) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.tree.node(id); n != nil && n.Base == nil {
		for _, l := range n.names {
			c.forgetEntry(l)
		}
		c.tree.bind(n, 0)
		n.Cur.Attr.Nlink = 0
	}
}

// unchangedSince reports whether what was read about a node after a Tick includes this machine's changes.
func (c *Cache) unchangedSince(n *node, since Tick) bool {
	return n.following == 0 && n.Touched <= since && (c.pending.isDisconnected() || c.pending.connected())
}

// intern returns the node of an inode, and creates it if there is none.
func (c *Cache) intern(a meta.Attr) *node {
	n := c.tree.remoteNode(a.Ino)
	if n == nil || !n.is(&a) {
		n = c.tree.add(a.Ino, version{Attr: a})
	}
	return n
}

// observe caches attributes that were read after a Tick, unless this machine has changed the node or relies on
// its version.
func (c *Cache) observe(since Tick, a meta.Attr) *node {
	n := c.intern(a)
	switch {
	case !c.unchangedSince(n, since) || c.pending.isDisconnected() && a.Nlink == 0:
	case c.pending.isDisconnected() && n.Base != nil:
		if n.isFile() && a.Ctime != n.Base.Attr.Ctime && c.pending.noCommitSince(since) { // the rebase has yet to see it
			c.undo.recordDifference(n)
		}
	case c.frozenNode(n) && a.Ctime == n.Cur.Attr.Ctime:
		n.stale = false
	case c.frozenNode(n):
		c.undo.markStale(n)
	case n.Cur.Data != nil && n.Base == nil && a.Ctime != n.Cur.Attr.Ctime && (c.pending.isDisconnected() || n.opens == 0):
		c.undo.markStale(n) // an old version is better than none until Fill has the new one
	default:
		c.update(n, a)
	}
	return n
}

// update gives a node the volume's attributes.
func (c *Cache) update(n *node, a meta.Attr) {
	if n.stale = false; n.Cur.Attr == a {
		return
	}
	if n.isFile() && (a.Ctime != n.Cur.Attr.Ctime || a.Size != n.Cur.Attr.Size) {
		c.uncache(n)
		c.tree.touch(n)
	} else if old := &n.Cur.Attr; a.Mode != old.Mode || a.Uid != old.Uid || a.Gid != old.Gid || a.Nlink == 0 {
		c.undo.saveNode(n)
	}
	if b := n.Base; b != nil && attrMask(&n.Cur, &version{Attr: a}) != 0 { // another node has changed it after this one
		b.Attr.Mode, b.Attr.Gid, b.Attr.Mtime = a.Mode, a.Gid, a.Mtime
	}
	n.Cur.Attr = a
	c.tree.markUnsaved(n)
}

// uncache drops the content of a file that has no pending changes. It may have tentative ones.
func (c *Cache) uncache(n *node) {
	c.undo.saveNode(n)
	if n.Base != nil {
		if n.Cur.Edit != n.Base.Edit {
			n.gap = c.tree.tick()
		}
		n.Base.Data, n.Base.Edit = nil, n.Cur.Edit
	}
	c.tree.setData(n, nil)
}

// observeEntry is learn for a name that was fetched outside a rebase.
func (c *Cache) observeEntry(l Link, n *node) {
	old := c.tree.at(l)
	if old == n {
		return
	}
	if n != c.pending.was(l) {
		c.undo.recordDifference(c.tree.node(l.Dir))
	}
	if c.frozen(l) || c.pending.isDisconnected() && n != nil && !n.isDir() && n.Base != nil {
		c.tree.node(l.Dir).Filled = 0
		return
	}
	if main := c.tree.at(stemOf(l)); old != nil && old.isFile() && stemOf(l) != l && main != nil && main.Base == nil { // it needs that log
		c.uncache(main)
	}
	c.learn(l, n)
}

// learn caches that a name leads to n, or nowhere, in the volume. Pending changes take precedence.
func (c *Cache) learn(l Link, n *node) {
	pending := func(l Link) bool { return c.pending.isDisconnected() && c.pending.changeAt(l) != nil }
	d := c.tree.node(l.Dir)
	if c.tree.at(l) == n || pending(l) {
		return
	}
	c.forgetEntry(l)
	if c.undo.learningName(l, n); n == nil {
		return
	}
	if n.isDir() {
		if len(n.names) > 0 && pending(n.names[0]) || !c.cutCycle(d, n, pending) {
			d.Filled = 0
			return
		}
		for _, old := range n.names {
			c.forgetEntry(old)
			c.tree.node(old.Dir).Filled = 0
		}
	}
	if !n.alive() && n.Base != nil && c.pending.isDisconnected() { // its removal on this machine does not stand
		c.tree.setData(n, nil)
		n.Cur, n.Filled = *n.Base, 0
	}
	n.Cur.Attr.Nlink = max(n.Cur.Attr.Nlink, 1)
	c.tree.setEntry(l, n)
}

// forgetEntry removes a name and its change from the cache.
func (c *Cache) forgetEntry(l Link) {
	c.undo.saveName(l)
	c.tree.setEntry(l, nil)
	c.pending.setBase(l, nil, nil)
}

// cutCycle prepares for n to be cached in d. If d is cached below n, a name between them is outdated.
func (c *Cache) cutCycle(d, n *node, pending func(Link) bool) bool {
	if !c.tree.within(d, n) {
		return true
	}
	for ; d != n; d = c.tree.parent(d) {
		if l := d.names[0]; !pending(l) {
			c.forgetEntry(l)
			c.tree.node(l.Dir).Filled = 0
			return true
		}
	}
	return false
}

// pinned reports whether a program relies on a file's cached version; see Config.Pinned.
func (c *Cache) pinned(n *node) bool {
	return n.opens > 0 && n.cached() && c.isPinned != nil && c.isPinned(n.ID)
}

// frozen reports whether a name and its file must stay as they are cached. A fetch would mix two versions of a group
// that is in use, or hide the volume's change from the rebase.
func (c *Cache) frozen(l Link) bool {
	if c.pending.isDisconnected() && c.repos.frozen(l) {
		return true
	}
	return c.pending.isDisconnected() && !c.pending.concernsDir(l) && slices.ContainsFunc(c.pending.members(stemOf(l)), func(l Link) bool {
		n := c.tree.at(l)
		return c.pending.rewritten(l) || n != nil && c.pinned(n)
	})
}

// frozenNode reports whether one of a file's names is frozen.
func (c *Cache) frozenNode(n *node) bool {
	return !n.isDir() && slices.ContainsFunc(n.names, c.frozen)
}

// dropIdleBases drops the bases of nodes that have nothing left to send.
func (c *Cache) dropIdleBases() {
	if !c.pending.isDisconnected() {
		return
	}
	c.repos.forgetUnsent()
	for n := range c.pending.allDirty() {
		switch {
		case c.pending.isPlanned(n.ID) || n.Born != 0 || len(n.Stamps)+len(n.former)+len(c.pending.additions(n)) > 0:
		case !n.alive() && n.changing > 0:
		case !n.alive() || n.Remote == 0:
			c.tree.bind(n, 0)             // the volume may still have the inode, with other content
			for name := range n.entries { // of files whose removal did not stand
				c.learn(Link{n.ID, name}, nil)
			}
			n.Cur.Attr.Nlink = 0
			c.pending.dropBase(n)
		case !n.differs():
			a, b := &n.Cur.Attr, &n.Base.Attr
			a.Ctime, a.Btime = b.Ctime, b.Btime
			c.pending.dropBase(n)
		}
	}
}

// revert returns every changed node and name to its base.
func (c *Cache) revert() {
	bases := map[Link]*node{}
	for l := range c.pending.allChanges() {
		bases[l] = c.pending.was(l)
		c.forgetEntry(l)
		c.tree.node(l.Dir).Filled = 0
		c.tree.touch(c.tree.node(l.Dir))
	}
	for n := range c.pending.allDirty() {
		if n.alive() || n.opens == 0 {
			c.tree.setData(n, nil)
			n.Cur = *n.Base
		} else {
			c.tree.bind(n, 0)
		}
		if c.pending.dropBase(n); n.Remote == 0 {
			n.Cur.Attr.Nlink = 0
		}
	}
	for l, n := range bases {
		if n != nil && n.Remote != 0 {
			c.learn(l, n)
		}
	}
	c.pending.dropIntent()
}
