package localcopy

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
func (ri *Reintegrator) eachChange(f func(c Change, l Link, n *node)) {
	if !ri.pending.isDisconnected() {
		return
	}
	ri.tree.sealAll()
	listed := map[*node]bool{}
	emit := func(a Action, l Link, n *node) {
		c := Change{Action: a}
		if a != Removed && !listed[n] {
			listed[n], c.Bytes = true, n.unsent()
		}
		if r := ri.refusals[l]; r != nil && r.pause > 0 {
			c.Refused = r.err
		}
		f(c, l, n)
	}
	for l := range ri.pending.allChanges() {
		switch now, was := ri.tree.at(l), ri.pending.was(l); {
		case now == was:
		case now == nil && len(was.former) > len(ri.pending.additions(was)):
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
	for n := range ri.pending.allDirty() {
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
func (ri *Reintegrator) Backlog() (changes int, bytes int64) {
	ri.mu.Lock()
	defer ri.mu.Unlock()
	ri.eachChange(func(c Change, _ Link, _ *node) { changes, bytes = changes+1, bytes+c.Bytes })
	return changes, max(bytes-ri.committer.uploadedBytes(), 0)
}

// Changes returns the pending changes in the order of paths.
func (ri *Reintegrator) Changes() (list []Change) {
	ri.mu.Lock()
	defer ri.mu.Unlock()
	ri.eachChange(func(c Change, l Link, n *node) {
		if c.Path = ri.tree.path(l); c.Action == Renamed {
			c.From = ri.tree.path(n.former[0])
		}
		list = append(list, c)
	})
	slices.SortFunc(list, func(a, b Change) int { return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.Action, b.Action)) })
	return list
}

// Export writes the changed files, with the rest of their groups, below prefix in an archive. A file that was only
// renamed is left out if its content is not cached.
func (ri *Reintegrator) Export(w *tar.Writer, prefix string) error {
	files := map[string]version{}
	var held []*content
	ri.mu.Lock()
	owners := map[string]*node{}
	add := func(l Link, n *node) {
		if n == nil || !n.isDir() && !n.cached() {
			return
		}
		p := ri.tree.path(l)
		for owners[p] != nil && owners[p] != n { // the last name of one file may be the present name of another
			p += "~"
		}
		files[p], owners[p], held = n.Cur, n, append(held, ri.chunks.hold(n.Cur.Data))
	}
	ri.eachChange(func(c Change, l Link, n *node) {
		if c.Action != Removed {
			add(l, n)
			for _, member := range ri.pending.members(stemOf(l)) {
				add(member, ri.tree.at(member))
			}
		}
	})
	ri.mu.Unlock()
	defer ri.chunks.release(held...)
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
			err = ri.chunks.writeTo(w, data)
		}
		if err != nil {
			return errs.Wrap(err, "export", p)
		}
	}
	return nil
}
