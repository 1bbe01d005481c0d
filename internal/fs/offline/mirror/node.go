package mirror

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// localIDs marks the IDs that this machine allocates. A volume would need 2^39 creations to reach them.
const localIDs ids.Inode = 0x80_0000_0000

// version is one state of an inode.
type version struct {
	Attr   meta.Attr         `cbor:"1,keyasint"`
	Xattrs map[string][]byte `cbor:"2,keyasint,omitempty"` // copied on write
	Data   *content          `cbor:"3,keyasint,omitempty"` // nil unless a regular file's content is cached
	Edit   Tick              `cbor:"4,keyasint,omitempty"` // identifies the content among the node's versions
	Target string            `cbor:"5,keyasint,omitempty"` // of a symbolic link, if cached
}

func (v *version) kind() uint32 { return v.Attr.Mode & syscall.S_IFMT }

// stamp is a state that a tentative change has produced, and that the volume may therefore have.
type stamp struct {
	_         struct{} `cbor:",toarray"`
	At        Tick
	Ctime     int64
	Edit      Tick
	Mode, Gid uint32
}

// node is a cached inode. The exported fields are stored.
type node struct {
	ID       ids.Inode `cbor:"1,keyasint"`
	Remote   ids.Inode `cbor:"2,keyasint,omitempty"`
	Cur      version   `cbor:"3,keyasint"`
	Base     *version  `cbor:"4,keyasint,omitempty"` // nil if the node and its names are unchanged
	Stamps   []stamp   `cbor:"5,keyasint,omitempty"`
	Born     Tick      `cbor:"6,keyasint,omitempty"` // of a tentative creation
	Touched  Tick      `cbor:"7,keyasint,omitempty"` // when it or its entries last changed
	Complete bool      `cbor:"8,keyasint,omitempty"` // entries has all names of the directory
	Filled   int64     `cbor:"9,keyasint,omitempty"` // the ctime that Fill last saw
	Used     int64     `cbor:"10,keyasint,omitempty"`
	Last     Link      `cbor:"11,keyasint"` // its latest name, which may be gone
	Kept     bool      `cbor:"12,keyasint,omitempty"`
	Lost     bool      `cbor:"13,keyasint,omitempty"` // it had a gap at the disconnection
	// Unstamped has tentative content that the volume may have under the unknown ctime of an interrupted change.
	Unstamped *version `cbor:"14,keyasint,omitempty"`
	// Flushed is its version at the last confirmed flush, if that is later than Base.
	Flushed *version `cbor:"15,keyasint,omitempty"`
	// Written is the last modification time that this machine's clock gave it while disconnected.
	Written int64 `cbor:"20,keyasint,omitempty"`
	// Built says that a build tool was the last to open it for writing while disconnected.
	Built bool `cbor:"21,keyasint,omitempty"`

	entries  map[string]*node
	names    []Link
	former   []Link          // the changed entries whose base it is
	changing int             // its changed entries
	changed  map[string]bool // their names

	buffers   map[int][]byte // chunks that are not stored yet; if not nil, Cur.Data is not shared
	opens     int
	following int    // calls of Follow in progress
	tenure    uint64 // of the write lease under which Cur is known to be current
	stale     bool   // the volume has a newer version
	gap       Tick   // of a tentative change that is missing here, because the content is not cached

	writes    []*following // the followed writes in progress, except write-backs
	flushing  []flushPoint
	withdrawn bool // see UndoLog.Withdrawn
	notices   int  // how often the repository with this top was found to differ
}

func (n *node) isDir() bool  { return n.Cur.kind() == syscall.S_IFDIR }
func (n *node) isFile() bool { return n.Cur.kind() == syscall.S_IFREG }
func (n *node) alive() bool  { return n.Cur.Attr.Nlink > 0 }

func (n *node) base() *version { return cmp.Or(n.Base, &n.Cur) }

// edited reports whether the node has content that the volume lacks.
func (n *node) edited() bool { return n.alive() && n.Cur.Edit != n.base().Edit }

// differs reports whether the node has anything that the volume lacks, apart from names.
func (n *node) differs() bool {
	return n.edited() || n.alive() && (attrMask(n.base(), &n.Cur) != 0 || len(changedXattrs(n.base().Xattrs, n.Cur.Xattrs)) > 0)
}

// attrMask returns the attributes that differ. A directory's times follow from its entries.
func attrMask(from, to *version) (mask uint32) {
	a, b := &from.Attr, &to.Attr
	if a.Mode != b.Mode {
		mask |= meta.SetMode
	}
	if a.Gid != b.Gid {
		mask |= meta.SetGid
	}
	if a.Mtime != b.Mtime && to.kind() != syscall.S_IFDIR {
		mask |= meta.SetMtime
	}
	return mask
}

// cached reports whether the node can be used, and created again, without the volume.
func (n *node) cached() bool {
	switch n.Cur.kind() {
	case syscall.S_IFREG:
		return n.Cur.Data != nil
	case syscall.S_IFLNK:
		return n.Cur.Target != ""
	case syscall.S_IFDIR:
		return n.Complete
	}
	return true
}

// is reports whether a describes the node's inode. A disaster recovery can reuse numbers.
func (n *node) is(a *meta.Attr) bool {
	b := n.base()
	return a.Mode&syscall.S_IFMT == b.kind() && (b.Attr.Btime == 0 || b.Attr.Btime == a.Btime)
}

func (n *node) attr() meta.Attr {
	a := n.Cur.Attr
	a.Ino = n.ID
	if n.isDir() && len(n.names) > 0 {
		a.Parent = n.names[0].Dir
	}
	return a
}

func idOf(n *node) ids.Inode {
	if n == nil {
		return 0
	}
	return n.ID
}

// change is the base of a changed directory entry.
type change struct {
	Was   ids.Inode `cbor:"1,keyasint,omitempty"` // 0: the name was absent
	At    Tick      `cbor:"2,keyasint"`
	Tried []tried   `cbor:"3,keyasint,omitempty"` // tentative values, any of which the volume may have
}

type tried struct {
	_  struct{} `cbor:",toarray"`
	At Tick
	ID ids.Inode
}

// add creates a node without a name. It gets the volume's number as its ID, if that is free.
func (m *Mirror) add(remote ids.Inode, v version) *node {
	n := &node{ID: remote, Cur: v, Used: m.cfg.Now().UnixNano()}
	if remote == 0 || m.nodes[remote] != nil {
		n.ID = (m.cfg.Volume.Root() | localIDs) + ids.Inode(m.tick())
	}
	m.nodes[n.ID] = n
	m.bind(n, remote)
	return n
}

// bind says which inode of the volume the node stands for.
func (m *Mirror) bind(n *node, remote ids.Inode) {
	if m.byRemote[n.Remote] == n {
		delete(m.byRemote, n.Remote)
	}
	if n.Remote, n.tenure, n.stale = remote, 0, false; remote != 0 {
		m.byRemote[remote] = n
	}
	m.modified(n)
}

// modified schedules a node for saving.
func (m *Mirror) modified(n *node) { m.store.nodes[n.ID] = true }

// touch also outdates the observations that are in progress.
func (m *Mirror) touch(n *node) {
	n.Touched = m.tick()
	m.modified(n)
}

// pinBase is called before a node or one of its names changes.
func (m *Mirror) pinBase(n *node) {
	if n.Base == nil {
		m.seal(n)
		base := n.Cur
		n.Base, m.dirty[n.ID] = &base, n
		m.modified(n)
	}
}

// dropBase declares that the volume has the node's current version.
func (m *Mirror) dropBase(n *node) {
	n.Base, n.Stamps, n.Unstamped, n.Born, n.gap = nil, nil, nil, 0, 0
	n.Flushed, n.flushing = nil, nil
	delete(m.dirty, n.ID)
	m.modified(n)
}

// at returns the node that a name leads to, or nil.
func (m *Mirror) at(l Link) *node {
	if d := m.nodes[l.Dir]; d != nil {
		return d.entries[l.Name]
	}
	return nil
}

// was returns the node that a name is presumed to lead to in the volume, or nil.
func (m *Mirror) was(l Link) *node {
	if c := m.changes[l]; c != nil {
		return m.nodes[c.Was]
	}
	return m.at(l)
}

func without(links []Link, l Link) []Link {
	if i := slices.Index(links, l); i >= 0 {
		return slices.Concat(links[:i], links[i+1:]) // a copy, so callers may range over the old list
	}
	return links
}

// setEntry makes a name lead to n, or nowhere, without recording a change.
func (m *Mirror) setEntry(l Link, n *node) {
	d := m.nodes[l.Dir]
	if old := d.entries[l.Name]; old != nil {
		old.names = without(old.names, l)
		delete(d.entries, l.Name)
	}
	if n != nil {
		if d.entries == nil {
			d.entries = map[string]*node{}
		}
		d.entries[l.Name], n.names, n.Last = n, append(n.names, l), l
		m.modified(n)
	}
	m.store.links[l] = true
}

// setBase says that a name leads to was in the volume. The entry counts as changed if it leads elsewhere here.
func (m *Mirror) setBase(l Link, was *node, tries []tried) {
	d, c := m.nodes[l.Dir], m.changes[l]
	if c == nil {
		c = &change{At: m.tick()}
		m.changes[l] = c
		d.setChanged(l.Name, true)
	} else if old := m.nodes[c.Was]; old != nil {
		old.former = without(old.former, l)
	}
	m.store.links[l] = true
	now := m.at(l)
	if was == now && len(tries) == 0 {
		delete(m.changes, l)
		d.setChanged(l.Name, false)
		return
	}
	c.Was, c.Tried = idOf(was), tries
	if was != nil {
		m.pinBase(was)
		was.former = append(was.former, l)
	}
	if now != nil {
		m.pinBase(now)
	}
}

func (n *node) setChanged(name string, changed bool) {
	if n.changed == nil {
		n.changed = map[string]bool{}
	}
	if n.changed[name] = true; !changed {
		delete(n.changed, name)
	}
	if n.changing = len(n.changed); n.changing == 0 {
		n.changed = nil
	}
}

// changeEntry is setEntry for a change that was made on this machine.
func (m *Mirror) changeEntry(l Link, n *node) {
	m.Undo.changingName(l, n)
	was := m.was(l)
	var tries []tried
	if c := m.changes[l]; c != nil {
		tries, c.At = c.Tried, m.tick()
	}
	if !m.head.Disconnected {
		tries = append(tries, tried{At: m.tick(), ID: idOf(n)})
	}
	m.setEntry(l, n)
	m.setBase(l, was, tries)
	m.touch(m.nodes[l.Dir])
}

// forgetEntry removes a name and its change from the cache.
func (m *Mirror) forgetEntry(l Link) {
	m.Undo.saveName(l)
	m.setEntry(l, nil)
	m.setBase(l, nil, nil)
}

// additions returns the node's names that the volume lacks.
func (m *Mirror) additions(n *node) []Link {
	return slices.DeleteFunc(slices.Clone(n.names), func(l Link) bool { return m.was(l) == n })
}

// parent returns the directory of a node's first name, or nil.
func (m *Mirror) parent(n *node) *node {
	if len(n.names) == 0 {
		return nil
	}
	return m.nodes[n.names[0].Dir]
}

// within reports whether d is top or lies below it.
func (m *Mirror) within(d, top *node) bool {
	for d != nil && d != top {
		d = m.parent(d)
	}
	return d != nil
}

// maxDepth bounds walks up the tree that may meet a cycle of outdated names.
const maxDepth = 4096

// path returns the path of a name within the volume, using the last names of removed directories.
func (m *Mirror) path(l Link) string {
	p := l.Name
	for range maxDepth {
		d := m.nodes[l.Dir]
		if d == nil || d.ID == m.cfg.Volume.Root() {
			break
		}
		l = d.name()
		p = path.Join(l.Name, p)
	}
	return "/" + p
}

func (n *node) name() Link {
	if len(n.names) > 0 {
		return n.names[0]
	}
	return n.Last
}

// changedLinks returns the changed entries, oldest first.
func (m *Mirror) changedLinks() []Link {
	return slices.SortedFunc(maps.Keys(m.changes), func(a, b Link) int { return cmp.Compare(m.changes[a].At, m.changes[b].At) })
}

// dirtyNodes returns the nodes that have a base, oldest first.
func (m *Mirror) dirtyNodes() []*node {
	return slices.SortedFunc(maps.Values(m.dirty), func(a, b *node) int { return cmp.Or(cmp.Compare(a.Touched, b.Touched), cmp.Compare(a.ID, b.ID)) })
}

// tidy drops the bases of nodes that have nothing left to send.
func (m *Mirror) tidy() {
	if !m.head.Disconnected {
		return
	}
	m.repos.unsent = nil
	for _, n := range m.dirty {
		switch {
		case m.planned[n.ID] || n.Born != 0 || len(n.Stamps)+len(n.former)+len(m.additions(n)) > 0:
		case !n.alive() && n.changing > 0:
		case !n.alive() || n.Remote == 0:
			m.bind(n, 0)                  // the volume may still have the inode, with other content
			for name := range n.entries { // of files whose removal did not stand
				m.learn(Link{n.ID, name}, nil)
			}
			n.Cur.Attr.Nlink = 0
			m.dropBase(n)
		case !n.differs():
			a, b := &n.Cur.Attr, &n.Base.Attr
			a.Ctime, a.Btime = b.Ctime, b.Btime
			m.dropBase(n)
		}
	}
}
