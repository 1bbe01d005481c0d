package mirror

import (
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// useSaved is the precision with which a node's last use is stored, so that reading writes little.
const useSaved = time.Minute

// use returns a node and records its use.
func (m *Mirror) use(id ids.Inode) (*node, error) {
	n := m.nodes[id]
	if n == nil {
		return nil, MissError{id}
	}
	now := m.cfg.Now().UnixNano()
	if now/int64(useSaved) != n.Used/int64(useSaved) {
		m.modified(n)
	}
	n.Used = now
	return n, nil
}

// view calls f for a node. If whole is set, its content must be cached.
func view[R any](m *Mirror, id ids.Inode, whole bool, f func(*node) (R, error)) (r R, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[id]
	if whole {
		n, _ = m.use(id)
	}
	if n == nil || whole && !n.cached() {
		return r, MissError{id}
	}
	return f(n)
}

// Stat returns a node's attributes.
func (m *Mirror) Stat(id ids.Inode) (meta.Attr, error) {
	return view(m, id, false, func(n *node) (meta.Attr, error) { return n.attr(), nil })
}

// Path returns a node's path within the volume.
func (m *Mirror) Path(id ids.Inode) (string, error) {
	return view(m, id, false, func(n *node) (string, error) { return m.path(n.name()), nil })
}

// Lookup resolves a name, including "." and "..".
func (m *Mirror) Lookup(l Link) (meta.Attr, error) {
	return view(m, l.Dir, false, func(d *node) (_ meta.Attr, err error) {
		n := d
		if l.Name == ".." {
			n = m.parent(d)
		} else if l.Name != "." {
			n, err = m.find(l)
		}
		if err != nil {
			return meta.Attr{}, err
		}
		if n == nil {
			return meta.Attr{}, errs.NotFound.Err()
		}
		return n.attr(), nil
	})
}

// find returns the node that a name leads to, or nil if the name is known to be absent.
func (m *Mirror) find(l Link) (*node, error) {
	d, err := m.use(l.Dir)
	switch {
	case err != nil:
		return nil, err
	case !d.isDir():
		return nil, errs.NotDir.Err()
	case !d.alive():
		return nil, errs.NotFound.Err()
	case len(l.Name) > meta.MaxName:
		return nil, errs.TooLong.Err()
	}
	n := d.entries[l.Name]
	if n == nil && !d.Complete && m.changes[l] == nil && m.head.Disconnected { // Follow has looked the name up
		return nil, MissError{d.ID}
	}
	return n, nil
}

// Entries lists a directory in the order of names.
func (m *Mirror) Entries(id ids.Inode) ([]meta.Dirent, error) {
	return view(m, id, true, func(d *node) ([]meta.Dirent, error) { return d.list(), nil })
}

func (n *node) list() []meta.Dirent {
	list := make([]meta.Dirent, 0, len(n.entries))
	for _, name := range slices.Sorted(maps.Keys(n.entries)) {
		list = append(list, meta.Dirent{Name: name, Ino: n.entries[name].ID, Mode: n.entries[name].Cur.kind()})
	}
	return list
}

// Readlink returns a symbolic link's target.
func (m *Mirror) Readlink(id ids.Inode) (string, error) {
	return view(m, id, true, func(n *node) (string, error) { return n.Cur.Target, nil })
}

// Xattrs returns the cached extended attributes, which the caller must not change.
func (m *Mirror) Xattrs(id ids.Inode) (map[string][]byte, error) {
	return view(m, id, false, func(n *node) (map[string][]byte, error) { return n.Cur.shownXattrs(), nil })
}

// shownXattrs returns the extended attributes with an ACL that agrees with the mode.
func (v *version) shownXattrs() map[string][]byte {
	if acl, ok := v.Xattrs[meta.AccessList]; ok {
		return withXattr(v.Xattrs, meta.AccessList, meta.ListWithMode(acl, v.Attr.Mode), true)
	}
	return v.Xattrs
}

// Read fills p from off. It returns fewer bytes only at the end of the file.
func (m *Mirror) Read(id ids.Inode, p []byte, off uint64) (int, error) {
	return view(m, id, true, func(n *node) (int, error) {
		if !n.isFile() {
			return 0, errs.Invalid.Err()
		}
		got, err := m.store.read(n.Cur.Data, n.buffers, p, off)
		if err != nil && n.Base == nil && n.Remote != 0 {
			m.setData(n, nil)
			return 0, MissError{id}
		}
		return got, err
	})
}

// Check returns an error if changes to a file were lost, because its content was not cached at the disconnection.
func (m *Mirror) Check(id ids.Inode) error {
	_, err := view(m, id, false, func(n *node) (any, error) { return nil, n.check() })
	return err
}

func (n *node) check() error {
	if n.Lost {
		return errs.E(errs.IO, "", "", "the network failed while the file was being written, and it was not cached; see unum lost list")
	}
	return nil
}

// Opened adds delta to the number of a node's open handles. Content is not evicted while it is open.
func (m *Mirror) Opened(id ids.Inode, delta int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n, err := m.use(id); err == nil {
		n.opens = max(n.opens+delta, 0)
		if delta > 0 && n.stale && !m.head.Disconnected { // the program sees the newer version, and must never see this one again
			m.uncache(n)
		}
	}
}

// Fresh reports whether Fill has nothing to fetch, as far as the Mirror knows.
func (m *Mirror) Fresh(id ids.Inode) bool {
	fresh, _ := view(m, id, false, func(n *node) (bool, error) { return n.Remote == 0 || !n.stale && n.filled(n.Cur.Attr.Ctime), nil })
	return fresh
}

// Cached reports whether a node can be read without the volume.
func (m *Mirror) Cached(id ids.Inode) bool {
	cached, _ := view(m, id, false, func(n *node) (bool, error) { return n.cached(), nil })
	return cached
}

// Orphan declares that the volume no longer has an unchanged file. Its open handles go on using the cached content.
func (m *Mirror) Orphan(id ids.Inode) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := m.nodes[id]; n != nil && n.Base == nil {
		for _, l := range n.names {
			m.forgetEntry(l)
		}
		m.bind(n, 0)
		n.Cur.Attr.Nlink = 0
	}
}
