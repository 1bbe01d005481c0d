package mirror

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// fillTries is how often Fill lists a directory that changes meanwhile.
const fillTries = 4

// errChanging says that an observation was outdated when it arrived.
var errChanging = errs.E(errs.Busy, "", "", "it is being changed")

// Observe caches attributes that the caller has read from the volume after a Tick, and returns the node's ID.
func (m *Mirror) Observe(since Tick, a meta.Attr) ids.Inode {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.observe(since, a).ID
}

// ObserveName is Observe for the result of a lookup. Zero attributes mean that the name is absent.
func (m *Mirror) ObserveName(since Tick, l Link, a meta.Attr) ids.Inode {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.head.Disconnected && !m.namesSettled(since) {
		return 0
	}
	var n *node
	if a.Ino != 0 {
		n = m.observe(since, a)
	}
	if d, err := m.use(l.Dir); err == nil && m.quiet(d, since) {
		m.observeEntry(l, n)
	}
	return idOf(n)
}

// Restat reads a node's attributes from the volume and caches them.
func (m *Mirror) Restat(ctx context.Context, id ids.Inode) (meta.Attr, error) {
	since := m.Now()
	a, err := m.cfg.Remote.Stat(ctx, m.RemoteOf(id))
	if err == nil {
		m.Observe(since, a)
	}
	return a, err
}

// quiet reports whether what was read about a node after a Tick includes this machine's changes.
func (m *Mirror) quiet(n *node, since Tick) bool {
	return n.following == 0 && n.Touched <= since && (m.head.Disconnected || m.connected())
}

// namesSettled reports whether no commit can have changed names after a Tick.
func (m *Mirror) namesSettled(since Tick) bool { return m.head.Intent == nil && m.committed <= since }

// intern returns the node of an inode, and creates it if there is none.
func (m *Mirror) intern(a meta.Attr) *node {
	n := m.byRemote[a.Ino]
	if n == nil || !n.is(&a) {
		n = m.add(a.Ino, version{Attr: a})
	}
	return n
}

func (m *Mirror) observe(since Tick, a meta.Attr) *node {
	n := m.intern(a)
	switch {
	case !m.quiet(n, since) || m.head.Disconnected && a.Nlink == 0:
	case m.head.Disconnected && n.Base != nil:
		if n.isFile() && a.Ctime != n.Base.Attr.Ctime && m.namesSettled(since) { // the rebase has yet to see it
			m.Undo.notice(n)
		}
	case m.frozenNode(n) && a.Ctime == n.Cur.Attr.Ctime:
		n.stale = false
	case m.frozenNode(n):
		m.Undo.markStale(n)
	case n.Cur.Data != nil && n.Base == nil && a.Ctime != n.Cur.Attr.Ctime && (m.head.Disconnected || n.opens == 0):
		m.Undo.markStale(n) // an old version is better than none until Fill has the new one
	default:
		m.update(n, a)
	}
	return n
}

// update gives a node the volume's attributes.
func (m *Mirror) update(n *node, a meta.Attr) {
	if n.stale = false; n.Cur.Attr == a {
		return
	}
	if n.isFile() && (a.Ctime != n.Cur.Attr.Ctime || a.Size != n.Cur.Attr.Size) {
		m.uncache(n)
		m.touch(n)
	} else if old := &n.Cur.Attr; a.Mode != old.Mode || a.Uid != old.Uid || a.Gid != old.Gid || a.Nlink == 0 {
		m.Undo.saveNode(n)
	}
	if b := n.Base; b != nil && attrMask(&n.Cur, &version{Attr: a}) != 0 { // another node has changed it after this one
		b.Attr.Mode, b.Attr.Gid, b.Attr.Mtime = a.Mode, a.Gid, a.Mtime
	}
	n.Cur.Attr = a
	m.modified(n)
}

// uncache drops the content of a file that has no pending changes. It may have tentative ones.
func (m *Mirror) uncache(n *node) {
	m.Undo.saveNode(n)
	if n.Base != nil {
		if n.Cur.Edit != n.Base.Edit {
			n.gap = m.tick()
		}
		n.Base.Data, n.Base.Edit = nil, n.Cur.Edit
	}
	m.setData(n, nil)
}

// observeEntry is learn for a name that was fetched outside a rebase.
func (m *Mirror) observeEntry(l Link, n *node) {
	old := m.at(l)
	if old == n {
		return
	}
	if n != m.was(l) {
		m.Undo.notice(m.nodes[l.Dir])
	}
	if m.frozen(l) || m.head.Disconnected && n != nil && !n.isDir() && n.Base != nil {
		m.nodes[l.Dir].Filled = 0
		return
	}
	if main := m.at(stemOf(l)); old != nil && old.isFile() && stemOf(l) != l && main != nil && main.Base == nil { // it needs that log
		m.uncache(main)
	}
	m.learn(l, n)
}

// learn caches that a name leads to n, or nowhere, in the volume. Pending changes take precedence.
func (m *Mirror) learn(l Link, n *node) {
	pending := func(l Link) bool { return m.head.Disconnected && m.changes[l] != nil }
	d := m.nodes[l.Dir]
	if m.at(l) == n || pending(l) {
		return
	}
	m.forgetEntry(l)
	if m.Undo.learned(l, n); n == nil {
		return
	}
	if n.isDir() {
		if len(n.names) > 0 && pending(n.names[0]) || !m.cutCycle(d, n, pending) {
			d.Filled = 0
			return
		}
		for _, old := range n.names {
			m.forgetEntry(old)
			m.nodes[old.Dir].Filled = 0
		}
	}
	if !n.alive() && n.Base != nil && m.head.Disconnected { // its removal on this machine does not stand
		m.setData(n, nil)
		n.Cur, n.Filled = *n.Base, 0
	}
	n.Cur.Attr.Nlink = max(n.Cur.Attr.Nlink, 1)
	m.setEntry(l, n)
}

// cutCycle prepares for n to be cached in d. If d is cached below n, a name between them is outdated.
func (m *Mirror) cutCycle(d, n *node, pending func(Link) bool) bool {
	if !m.within(d, n) {
		return true
	}
	for ; d != n; d = m.parent(d) {
		if l := d.names[0]; !pending(l) {
			m.forgetEntry(l)
			m.nodes[l.Dir].Filled = 0
			return true
		}
	}
	return false
}

// filled reports whether Fill has fetched all of the version with a ctime.
func (n *node) filled(ctime int64) bool { return n.cached() && n.Filled == ctime }

// Fill caches the volume's present version of a node: a file's content, a directory's entries or a link's target, and
// its extended attributes. It returns class Busy if the node is changing, and leaves pending changes alone.
func (m *Mirror) Fill(ctx context.Context, id ids.Inode) error {
	if m.RemoteOf(id) == 0 || id.Volume() != m.cfg.Volume {
		return nil
	}
	since := m.Now()
	v, err := m.fetchVersion(ctx, m.RemoteOf(id))
	if err != nil {
		return err
	}
	m.mu.Lock()
	n := m.observe(since, v.Attr)
	done := n.filled(v.Attr.Ctime) || !n.isDir() && n.cached() && n.Base != nil
	current := n.cached() && n.Cur.Attr.Ctime == v.Attr.Ctime
	inUse := n.base().Attr.Ctime != v.Attr.Ctime && (n.isFile() && m.pinned(n) || m.frozenNode(n))
	m.mu.Unlock()
	switch {
	case n.ID != id:
		return errs.NotFound.Err()
	case done:
		return nil
	case inUse:
		return errs.E(errs.Busy, "", "", "an older version is in use on this machine")
	case v.kind() == syscall.S_IFDIR:
		return m.fillDir(ctx, n, v)
	case v.kind() == syscall.S_IFREG && !current:
		return m.fillFile(ctx, n, v)
	}
	return m.install(n, v, since)
}

// fetchVersion reads all of an inode but its content or entries.
func (m *Mirror) fetchVersion(ctx context.Context, ino ids.Inode) (v *version, err error) {
	r, v := m.cfg.Remote, &version{}
	if v.Attr, err = r.Stat(ctx, ino); err != nil {
		return nil, err
	}
	if v.Attr.Nlink == 0 {
		return nil, errs.NotFound.Err()
	}
	if v.kind() == syscall.S_IFLNK {
		v.Target, err = r.Readlink(ctx, ino)
		return v, err
	}
	names, err := r.ListXattr(ctx, ino)
	for _, name := range names {
		value, err := r.GetXattr(ctx, ino, name)
		if err != nil && !errs.Has(err, errs.NoData) {
			return nil, err
		}
		v.Xattrs = withXattr(v.Xattrs, name, value, err == nil && !meta.Private(name))
	}
	return v, err
}

func (m *Mirror) fillFile(ctx context.Context, n *node, v *version) error {
	if v.Attr.Size > min(MaxFile, uint64(m.cfg.Limit())) {
		return errs.E(errs.TooLarge, "", "", "the file is larger than the cache, or than 8 GiB")
	}
	m.mu.Lock()
	v.Data = m.hold(&content{Size: v.Attr.Size})
	m.mu.Unlock()
	defer m.release(v.Data)
	buf := make([]byte, min(v.Attr.Size, ids.MaxBlock))
	for off := uint64(0); off < v.Attr.Size; off += ids.MaxBlock {
		got, err := m.cfg.Remote.ReadAt(ctx, v.Attr.Ino, buf, int64(off))
		if err == nil {
			err = m.extend(v.Data, buf[:got])
		}
		if err != nil {
			return err
		}
	}
	siblings := m.siblings(n, v.Data)
	for _, l := range siblings {
		if err := m.FetchName(ctx, l); err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
	}
	since := m.Now()
	if a, err := m.cfg.Remote.Stat(ctx, v.Attr.Ino); err != nil {
		return err
	} else if a.Ctime != v.Attr.Ctime {
		return errChanging
	}
	return m.install(n, v, since, siblings...)
}

func (m *Mirror) extend(c *content, data []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	err := m.checkSpace(len(data))
	for ; err == nil && len(data) > 0; data = data[min(chunkSize, len(data)):] {
		c.Chunks = append(c.Chunks, m.store.putChunk(data[:min(chunkSize, len(data))]))
	}
	return err
}

// install caches a version of anything but a directory, and drops the older versions of its group's other files.
func (m *Mirror) install(n *node, v *version, since Tick, siblings ...Link) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	newer := n.base().Attr.Ctime != v.Attr.Ctime
	switch {
	case m.byRemote[v.Attr.Ino] != n || !m.quiet(n, since):
		return errChanging
	case n.Base != nil && (newer || n.cached()), newer && m.frozenNode(n):
		return errChanging
	case n.Base != nil:
		m.Undo.notice(n)
		n.Base.Data, n.Base.Target = v.Data, v.Target
	case newer && n.Cur.Data != nil && (m.pinned(n) || v.Data == nil):
		return errChanging
	default:
		if newer || !n.cached() {
			m.Undo.saveNode(n)
		}
		n.Cur.Attr, n.Cur.Xattrs, n.Filled, n.stale = v.Attr, v.Xattrs, v.Attr.Ctime, false
	}
	if n.Cur.Target = v.Target; v.Data != nil {
		m.setData(n, v.Data)
	}
	for _, l := range siblings {
		if s := m.at(l); s != nil && s.stale && s.Base == nil && !m.frozen(l) {
			m.uncache(s)
		}
	}
	m.touch(n)
	return nil
}

// fillDir lists a directory. It looks up new names first and lists again, so that the listing is fresh when it is cached.
func (m *Mirror) fillDir(ctx context.Context, d *node, v *version) error {
	found := map[ids.Inode]version{}
	for range fillTries {
		since := m.Now()
		list, err := m.cfg.Remote.Entries(ctx, v.Attr.Ino)
		if err != nil {
			return err
		}
		unknown, done := m.installDir(d, v, list, found, since)
		if done {
			return nil
		}
		for _, e := range unknown {
			var child version
			if child.Attr, err = m.cfg.Remote.Lookup(ctx, v.Attr.Ino, e.Name); child.kind() == syscall.S_IFLNK {
				child.Target, err = m.cfg.Remote.Readlink(ctx, child.Attr.Ino)
			}
			if err != nil && !errs.Has(err, errs.NotFound) {
				return err
			}
			if err == nil && (child.Attr.Ino == e.Ino || child.Attr.Ino.Volume() != m.cfg.Volume) {
				found[e.Ino] = child
			}
		}
	}
	return errChanging
}

func (m *Mirror) installDir(d *node, v *version, list []meta.Dirent, found map[ids.Inode]version, since Tick) (unknown []meta.Dirent, done bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	listed := make(map[string]bool, len(list))
	for _, e := range list {
		listed[e.Name] = true
		n := m.byRemote[e.Ino]
		if _, ok := found[e.Ino]; !ok && (n == nil || n != d.entries[e.Name] || e.Mode == syscall.S_IFLNK && !n.cached()) {
			unknown = append(unknown, e)
		}
	}
	if len(unknown) > 0 || m.byRemote[v.Attr.Ino] != d || !m.quiet(d, since) || !m.namesSettled(since) {
		return unknown, false
	}
	if !d.alive() {
		return nil, true
	}
	if !d.Complete || d.Filled != 0 && d.Filled != v.Attr.Ctime { // a name may have come and gone
		m.Undo.notice(d)
	}
	d.Filled = v.Attr.Ctime
	for name := range d.entries {
		if !listed[name] {
			m.observeEntry(Link{d.ID, name}, nil)
		}
	}
	for _, e := range list {
		if child, ok := found[e.Ino]; ok {
			n := m.intern(child.Attr)
			n.Cur.Target = child.Target
			m.modified(n)
			m.observeEntry(Link{d.ID, e.Name}, n)
		}
	}
	d.Complete = true   // only now, because a first listing replaces nothing
	if d.changing > 0 { // such a change hides the volume's entry, and may cancel out
		d.Filled = 0
	}
	if d.Base == nil {
		d.Cur.Xattrs = v.Xattrs
	}
	m.touch(d)
	return nil, true
}

// Intern returns the ID of an inode. It caches the attributes only if the inode is new.
func (m *Mirror) Intern(a meta.Attr) ids.Inode {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.intern(a).ID
}
