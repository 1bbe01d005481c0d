package localcopy

import (
	"context"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// fillTries is how often Fill lists a directory that changes meanwhile.
const fillTries = 4

// errChanging says that an observation was outdated when it arrived.
var errChanging = errs.E(errs.Busy, "", "", "it is being changed")

// Fetcher reads nodes and names from the volume, and caches them. It releases Copy.mu for each call of the Remote, and
// checks afterwards that the answer is not outdated.
type Fetcher struct {
	mu      *sync.Mutex // Copy.mu
	remote  Remote
	limit   func() int64
	chunks  *chunkStore
	tree    *tree
	pending *pendingSet
	view    *View
	undo    *UndoLog
	cache   *Cache
}

// Restat reads a node's attributes from the volume and caches them.
func (f *Fetcher) Restat(ctx context.Context, id ids.Inode) (meta.Attr, error) {
	since := f.view.Now()
	a, err := f.remote.Stat(ctx, f.view.RemoteOf(id))
	if err == nil {
		f.cache.Observe(since, a)
	}
	return a, err
}

// FetchName looks one name up in the volume and caches the result.
func (f *Fetcher) FetchName(ctx context.Context, l Link) error {
	since := f.view.Now()
	a, err := f.remote.Lookup(ctx, f.view.RemoteOf(l.Dir), l.Name)
	if err == nil || errs.Has(err, errs.NotFound) {
		f.cache.ObserveName(since, l, a)
	}
	return err
}

// Fill caches the volume's present version of a node: a file's content, a directory's entries or a link's target, and
// its extended attributes. It returns class Busy if the node is changing, and leaves pending changes alone.
func (f *Fetcher) Fill(ctx context.Context, id ids.Inode) error {
	if f.view.RemoteOf(id) == 0 || !f.tree.inVolume(id) {
		return nil
	}
	since := f.view.Now()
	v, err := f.fetchVersion(ctx, f.view.RemoteOf(id))
	if err != nil {
		return err
	}
	f.mu.Lock()
	n := f.cache.observe(since, v.Attr)
	done := n.filled(v.Attr.Ctime) || !n.isDir() && n.cached() && n.Base != nil
	current := n.cached() && n.Cur.Attr.Ctime == v.Attr.Ctime
	inUse := n.base().Attr.Ctime != v.Attr.Ctime && (n.isFile() && f.cache.pinned(n) || f.cache.frozenNode(n))
	f.mu.Unlock()
	switch {
	case n.ID != id:
		return errs.NotFound.Err()
	case done:
		return nil
	case inUse:
		return errs.E(errs.Busy, "", "", "an older version is in use on this machine")
	case v.kind() == syscall.S_IFDIR:
		return f.fillDir(ctx, n, v)
	case v.kind() == syscall.S_IFREG && !current:
		return f.fillFile(ctx, n, v)
	}
	return f.install(n, v, since)
}

// fetchVersion reads all of an inode but its content or entries.
func (f *Fetcher) fetchVersion(ctx context.Context, ino ids.Inode) (v *version, err error) {
	r, v := f.remote, &version{}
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

// fillFile fetches the content of version v, and caches it if the file has not changed meanwhile.
func (f *Fetcher) fillFile(ctx context.Context, n *node, v *version) error {
	if v.Attr.Size > min(MaxFile, uint64(f.limit())) {
		return errs.E(errs.TooLarge, "", "", "the file is larger than the cache, or than 8 GiB")
	}
	f.mu.Lock()
	v.Data = f.chunks.hold(&content{Size: v.Attr.Size})
	f.mu.Unlock()
	defer f.chunks.release(v.Data)
	buf := make([]byte, min(v.Attr.Size, ids.MaxBlock))
	for off := uint64(0); off < v.Attr.Size; off += ids.MaxBlock {
		got, err := f.remote.ReadAt(ctx, v.Attr.Ino, buf, int64(off))
		if err == nil {
			err = f.chunks.extend(v.Data, buf[:got])
		}
		if err != nil {
			return err
		}
	}
	siblings := f.siblings(n, v.Data)
	for _, l := range siblings {
		if err := f.FetchName(ctx, l); err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
	}
	since := f.view.Now()
	if a, err := f.remote.Stat(ctx, v.Attr.Ino); err != nil {
		return err
	} else if a.Ctime != v.Attr.Ctime {
		return errChanging
	}
	return f.install(n, v, since, siblings...)
}

// siblings returns the other possible names of the group of a file, if it is a database or has such files.
func (f *Fetcher) siblings(n *node, data *content) []Link {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(n.names) == 0 || !f.chunks.isSQLite(data) && !f.pending.grouped(stemOf(n.name())) {
		return nil
	}
	return without(f.pending.members(stemOf(n.name())), n.name())
}

// install caches a version of anything but a directory, and drops the older versions of its group's other files.
func (f *Fetcher) install(n *node, v *version, since Tick, siblings ...Link) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	newer := n.base().Attr.Ctime != v.Attr.Ctime
	switch {
	case f.tree.remoteNode(v.Attr.Ino) != n || !f.cache.unchangedSince(n, since):
		return errChanging
	case n.Base != nil && (newer || n.cached()), newer && f.cache.frozenNode(n):
		return errChanging
	case n.Base != nil:
		f.undo.recordDifference(n)
		n.Base.Data, n.Base.Target = v.Data, v.Target
	case newer && n.Cur.Data != nil && (f.cache.pinned(n) || v.Data == nil):
		return errChanging
	default:
		if newer || !n.cached() {
			f.undo.saveNode(n)
		}
		n.Cur.Attr, n.Cur.Xattrs, n.Filled, n.stale = v.Attr, v.Xattrs, v.Attr.Ctime, false
	}
	if n.Cur.Target = v.Target; v.Data != nil {
		f.tree.setData(n, v.Data)
	}
	for _, l := range siblings {
		if s := f.tree.at(l); s != nil && s.stale && s.Base == nil && !f.cache.frozen(l) {
			f.cache.uncache(s)
		}
	}
	f.tree.touch(n)
	return nil
}

// fillDir lists a directory. It looks up new names first and lists again, so that the listing is fresh when it is cached.
func (f *Fetcher) fillDir(ctx context.Context, d *node, v *version) error {
	found := map[ids.Inode]version{}
	for range fillTries {
		since := f.view.Now()
		list, err := f.remote.Entries(ctx, v.Attr.Ino)
		if err != nil {
			return err
		}
		unknown, done := f.installDir(d, v, list, found, since)
		if done {
			return nil
		}
		for _, e := range unknown {
			var child version
			if child.Attr, err = f.remote.Lookup(ctx, v.Attr.Ino, e.Name); child.kind() == syscall.S_IFLNK {
				child.Target, err = f.remote.Readlink(ctx, child.Attr.Ino)
			}
			if err != nil && !errs.Has(err, errs.NotFound) {
				return err
			}
			if err == nil && (child.Attr.Ino == e.Ino || !f.tree.inVolume(child.Attr.Ino)) {
				found[e.Ino] = child
			}
		}
	}
	return errChanging
}

// installDir caches a listing that was read after a Tick. It does not if the listing is outdated, or has unknown entries,
// which the caller must look up and add to found.
func (f *Fetcher) installDir(d *node, v *version, list []meta.Dirent, found map[ids.Inode]version, since Tick) (unknown []meta.Dirent, done bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	listed := make(map[string]bool, len(list))
	for _, e := range list {
		listed[e.Name] = true
		n := f.tree.remoteNode(e.Ino)
		if _, ok := found[e.Ino]; !ok && (n == nil || n != d.entries[e.Name] || e.Mode == syscall.S_IFLNK && !n.cached()) {
			unknown = append(unknown, e)
		}
	}
	if len(unknown) > 0 || f.tree.remoteNode(v.Attr.Ino) != d || !f.cache.unchangedSince(d, since) || !f.pending.noCommitSince(since) {
		return unknown, false
	}
	if !d.alive() {
		return nil, true
	}
	if !d.Complete || d.Filled != 0 && d.Filled != v.Attr.Ctime { // a name may have come and gone
		f.undo.recordDifference(d)
	}
	d.Filled = v.Attr.Ctime
	for name := range d.entries {
		if !listed[name] {
			f.cache.observeEntry(Link{d.ID, name}, nil)
		}
	}
	for _, e := range list {
		if child, ok := found[e.Ino]; ok {
			n := f.cache.intern(child.Attr)
			n.Cur.Target = child.Target
			f.tree.markUnsaved(n)
			f.cache.observeEntry(Link{d.ID, e.Name}, n)
		}
	}
	d.Complete = true   // only now, because a first listing replaces nothing
	if d.changing > 0 { // such a change hides the volume's entry, and may cancel out
		d.Filled = 0
	}
	if d.Base == nil {
		d.Cur.Xattrs = v.Xattrs
	}
	f.tree.touch(d)
	return nil, true
}
