package mirror

import (
	"archive/tar"
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Action is what a pending change does to its path.
type Action string

// The actions.
const (
	Created  Action = "created"
	Modified Action = "modified"
	Renamed  Action = "renamed"
	Removed  Action = "removed"
)

// Change is a change that the volume does not have yet.
type Change struct {
	Action  Action
	Path    string
	From    string // the earlier path of what was renamed
	Bytes   int64  // to send
	Refused error  // why the volume did not accept it, if it was tried
}

// eachChange calls f for each pending change, without its paths.
func (m *Mirror) eachChange(f func(c Change, l Link, n *node)) {
	if !m.head.Disconnected {
		return
	}
	m.sealAll()
	listed := map[*node]bool{}
	emit := func(a Action, l Link, n *node) {
		c := Change{Action: a}
		if a != Removed && !listed[n] {
			listed[n], c.Bytes = true, n.unsent()
		}
		if r := m.refusals[l]; r != nil && r.pause > 0 {
			c.Refused = r.err
		}
		f(c, l, n)
	}
	for l := range m.changes {
		switch now, was := m.at(l), m.was(l); {
		case now == was:
		case now == nil && len(was.former) > len(m.additions(was)):
			emit(Removed, l, was)
		case now == nil:
		case len(now.former) > 0:
			emit(Renamed, l, now)
		case was == nil:
			emit(Created, l, now)
		default:
			emit(Modified, l, now)
		}
	}
	for _, n := range m.dirty {
		if !listed[n] && n.Remote != 0 && n.differs() {
			emit(Modified, n.name(), n)
		}
	}
}

func (n *node) unsent() int64 {
	if n.Cur.Data == nil {
		return 0
	}
	base := n.base().Data
	if n.Remote == 0 {
		base = nil
	}
	u, _ := difference(base, n.Cur.Data)
	return u.bytes()
}

// Backlog returns the number of pending changes, and the bytes that are still to be uploaded.
func (m *Mirror) Backlog() (changes int, bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.eachChange(func(c Change, _ Link, _ *node) { changes, bytes = changes+1, bytes+c.Bytes })
	return changes, max(bytes-m.uploaded, 0)
}

// Changes returns the pending changes in the order of paths.
func (m *Mirror) Changes() (list []Change) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.eachChange(func(c Change, l Link, n *node) {
		if c.Path = m.path(l); c.Action == Renamed {
			c.From = m.path(n.former[0])
		}
		list = append(list, c)
	})
	slices.SortFunc(list, func(a, b Change) int { return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.Action, b.Action)) })
	return list
}

// Export writes the changed files, with the rest of their groups, below prefix in an archive. A file that was only
// renamed is left out if its content is not cached.
func (m *Mirror) Export(w *tar.Writer, prefix string) error {
	files := map[string]version{}
	var held []*content
	m.mu.Lock()
	owners := map[string]*node{}
	add := func(l Link, n *node) {
		if n == nil || !n.isDir() && !n.cached() {
			return
		}
		p := m.path(l)
		for owners[p] != nil && owners[p] != n { // the last name of one file may be the present name of another
			p += "~"
		}
		files[p], owners[p], held = n.Cur, n, append(held, m.hold(n.Cur.Data))
	}
	m.eachChange(func(c Change, l Link, n *node) {
		if c.Action != Removed {
			add(l, n)
			for _, member := range m.members(stemOf(l)) {
				add(member, m.at(member))
			}
		}
	})
	m.mu.Unlock()
	defer m.release(held...)
	types := map[uint32]byte{syscall.S_IFREG: tar.TypeReg, syscall.S_IFDIR: tar.TypeDir, syscall.S_IFLNK: tar.TypeSymlink, syscall.S_IFIFO: tar.TypeFifo}
	for _, p := range slices.Sorted(maps.Keys(files)) {
		v := files[p]
		h := &tar.Header{Typeflag: types[v.kind()], Name: cmp.Or(strings.TrimPrefix(path.Join(prefix, p), "/"), "."), Linkname: v.Target,
			Mode: int64(v.Attr.Mode & 0o777), Uid: int(v.Attr.Uid), Gid: int(v.Attr.Gid), ModTime: time.Unix(0, v.Attr.Mtime), Format: tar.FormatPAX}
		if h.Typeflag == 0 { // a socket
			continue
		}
		data := cmp.Or(v.Data, &content{})
		h.Size = int64(data.Size)
		err := w.WriteHeader(h)
		if err == nil {
			err = m.store.writeTo(w, data)
		}
		if err != nil {
			return errs.Wrap(err, "export", p)
		}
	}
	return nil
}

// Discard drops all pending changes.
func (m *Mirror) Discard() error {
	m.merging.Lock()
	defer m.merging.Unlock()
	if err := m.discard(); err != nil {
		return err
	}
	return m.Sync()
}

func (m *Mirror) discard() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.head.Disconnected {
		return nil
	}
	for _, n := range m.dirty {
		if n.opens > 0 && n.isFile() && n.alive() {
			return errs.E(errs.Busy, "discard changes", m.path(n.name()), "a program has the file open")
		}
	}
	m.revert()
	return nil
}

// revert returns every changed node and name to its base.
func (m *Mirror) revert() {
	bases := map[Link]*node{}
	for l := range m.changes {
		bases[l] = m.was(l)
		m.forgetEntry(l)
		m.nodes[l.Dir].Filled = 0
		m.touch(m.nodes[l.Dir])
	}
	for _, n := range m.dirty {
		if n.alive() || n.opens == 0 {
			m.setData(n, nil)
			n.Cur = *n.Base
		} else {
			m.bind(n, 0)
		}
		if m.dropBase(n); n.Remote == 0 {
			n.Cur.Attr.Nlink = 0
		}
	}
	for l, n := range bases {
		if n != nil && n.Remote != 0 {
			m.learn(l, n)
		}
	}
	m.head.Intent, m.store.headChanged, m.planned, m.refusals = nil, true, map[ids.Inode]bool{}, nil
}
