package localcopy

import (
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// View reads what is cached, including this machine's changes. It never asks the volume, and returns a MissError for
// what it lacks.
type View struct {
	mu      *sync.Mutex // Copy.mu
	chunks  *chunkStore
	tree    *tree
	pending *pendingSet
}

// withNode calls f for a node, under Copy.mu. If whole is set, the node's content must be cached.
func withNode[R any](v *View, id ids.Inode, whole bool, f func(*node) (R, error)) (r R, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	n := v.tree.node(id)
	if whole {
		n, _ = v.tree.use(id)
	}
	if n == nil || whole && !n.cached() {
		return r, MissError{id}
	}
	return f(n)
}

// Now returns the current Tick.
func (v *View) Now() Tick {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.tree.currentTick()
}

// RemoteOf returns a node's number in the volume, or 0 if it has none.
func (v *View) RemoteOf(id ids.Inode) ids.Inode {
	v.mu.Lock()
	defer v.mu.Unlock()
	if n := v.tree.node(id); n != nil {
		return n.Remote
	}
	return id
}

// IDOf returns the ID that programs know for an inode of the volume.
func (v *View) IDOf(remote ids.Inode) ids.Inode {
	v.mu.Lock()
	defer v.mu.Unlock()
	if n := v.tree.remoteNode(remote); n != nil {
		return n.ID
	}
	return remote
}

// Stat returns a node's attributes.
func (v *View) Stat(id ids.Inode) (meta.Attr, error) {
	return withNode(v, id, false, func(n *node) (meta.Attr, error) { return n.attr(), nil })
}

// Path returns a node's path within the volume.
func (v *View) Path(id ids.Inode) (string, error) {
	return withNode(v, id, false, func(n *node) (string, error) { return v.tree.path(n.name()), nil })
}

// Lookup resolves a name, including "." and "..".
func (v *View) Lookup(l Link) (meta.Attr, error) {
	return withNode(v, l.Dir, false, func(d *node) (_ meta.Attr, err error) {
		n := d
		if l.Name == ".." {
			n = v.tree.parent(d)
		} else if l.Name != "." {
			n, err = v.pending.find(l)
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

// Entries lists a directory in the order of names.
func (v *View) Entries(id ids.Inode) ([]meta.Dirent, error) {
	return withNode(v, id, true, func(d *node) ([]meta.Dirent, error) { return d.list(), nil })
}

// Readlink returns a symbolic link's target.
func (v *View) Readlink(id ids.Inode) (string, error) {
	return withNode(v, id, true, func(n *node) (string, error) { return n.Cur.Target, nil })
}

// Xattrs returns the cached extended attributes, which the caller must not change.
func (v *View) Xattrs(id ids.Inode) (map[string][]byte, error) {
	return withNode(v, id, false, func(n *node) (map[string][]byte, error) { return n.Cur.shownXattrs(), nil })
}

// Read fills p from off. It returns fewer bytes only at the end of the file.
func (v *View) Read(id ids.Inode, p []byte, off uint64) (int, error) {
	return withNode(v, id, true, func(n *node) (int, error) {
		if !n.isFile() {
			return 0, errs.Invalid.Err()
		}
		got, err := v.chunks.read(n.Cur.Data, n.buffers, p, off)
		if err != nil && n.Base == nil && n.Remote != 0 {
			v.tree.setData(n, nil)
			return 0, MissError{id}
		}
		return got, err
	})
}

// Check returns an error if changes to a file were lost, because its content was not cached at the disconnection.
func (v *View) Check(id ids.Inode) error {
	_, err := withNode(v, id, false, func(n *node) (any, error) { return nil, n.check() })
	return err
}

// Fresh reports whether Fill has nothing to fetch, as far as the Copy knows.
func (v *View) Fresh(id ids.Inode) bool {
	fresh, _ := withNode(v, id, false, func(n *node) (bool, error) { return n.Remote == 0 || !n.stale && n.filled(n.Cur.Attr.Ctime), nil })
	return fresh
}

// Cached reports whether a node can be read without the volume.
func (v *View) Cached(id ids.Inode) bool {
	cached, _ := withNode(v, id, false, func(n *node) (bool, error) { return n.cached(), nil })
	return cached
}

// Withdrawn reports whether a rollback has taken a node's names, and left it to its open handles.
func (v *View) Withdrawn(id ids.Inode) bool {
	withdrawn, _ := withNode(v, id, false, func(n *node) (bool, error) { return n.withdrawn, nil })
	return withdrawn
}
