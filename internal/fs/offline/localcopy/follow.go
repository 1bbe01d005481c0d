package localcopy

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Follower repeats in a connected Copy the changes that the caller makes in the volume, and tracks which of them are
// durable there.
type Follower struct {
	mu      *sync.Mutex // Copy.mu
	remote  Remote
	limit   func() int64
	tree    *tree
	pending *pendingSet
	view    *View
	cache   *Cache
	fetcher *Fetcher
	editor  *Editor
}

// following is a call of Follow.
type following struct {
	*Follower
	op     meta.Op
	began  time.Time
	dirs   []*node
	nodes  []*node // those whose ctime the operation changes
	tenure uint64  // of the write lease on nodes[0], if the operation changes a file

	writeBack bool // op is a page of a mapping
	contested bool // a page with other bytes in op's range came back meanwhile, and the volume may have either
}

// Follow calls do, which makes the change op in the volume and returns what it has created, and repeats the change in a
// connected Copy. If the connection fails before the change is durable, the Copy then has it.
func (fl *Follower) Follow(ctx context.Context, op meta.Op, writeBack bool, do func() (meta.Attr, error)) error {
	f := &following{Follower: fl, op: op, began: fl.editor.now(), writeBack: writeBack}
	defer f.end()
	if err := f.begin(ctx); err != nil {
		return err
	}
	created, err := do()
	if err != nil {
		f.interrupted()
		return err
	}
	after := make([]meta.Attr, len(f.nodes))
	for i, n := range f.nodes {
		a, tenure := fl.remote.Leased(n.Remote)
		switch {
		case f.tenure != 0 && tenure != f.tenure: // another node may have changed it in between
		case tenure != 0:
			after[i] = a
		default:
			after[i], _ = fl.remote.Stat(ctx, n.Remote) // without attributes, record drops the content
		}
	}
	if complete, err := f.record(created, after); err != nil {
		f.interrupted()
		return err
	} else if complete {
		return nil
	}
	return fl.Flush(ctx) // later changes may depend on this one
}

func (f *following) links() []Link {
	switch {
	case f.op.Kind == meta.OpRename:
		return []Link{{f.op.Parent, f.op.Name}, {f.op.ToParent, f.op.ToName}}
	case f.op.Dirs() != nil:
		return []Link{{f.op.Parent, f.op.Name}}
	}
	return nil
}

// begin brings everything that the operation concerns up to date, and shields it from observations.
func (f *following) begin(ctx context.Context) error {
	for _, id := range []ids.Inode{f.op.Parent, f.op.ToParent} {
		if id != 0 {
			if _, err := f.enter(ctx, id, &f.dirs); err != nil {
				return err
			}
		}
	}
	for _, l := range f.links() {
		a, err := f.remote.Lookup(ctx, f.view.RemoteOf(l.Dir), l.Name)
		if err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
		f.lookedUp(l, a)
	}
	if f.op.Ino != 0 {
		if err := f.beginInode(ctx); err != nil {
			return err
		}
	}
	f.mu.Lock()
	incomplete := len(f.dirs) > 0 && slices.ContainsFunc(f.nodes, func(n *node) bool { return n.gap != 0 })
	f.mu.Unlock()
	if incomplete { // otherwise the rename of a half-written file could be all that survives
		return f.Flush(ctx)
	}
	return nil
}

// enter adds a node to a list, and returns its type.
func (f *following) enter(ctx context.Context, id ids.Inode, list *[]*node) (uint32, error) {
	add := func(n *node) (uint32, error) {
		n.following++
		*list = append(*list, n)
		return n.Cur.kind(), nil
	}
	if kind, err := withNode(f.view, id, false, add); err == nil {
		return kind, nil
	}
	if _, err := f.fetcher.Restat(ctx, id); err != nil {
		return 0, err
	}
	return withNode(f.view, id, false, add)
}

func (f *following) lookedUp(l Link, a meta.Attr) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.pending.connected() {
		return
	}
	var n *node
	if a.Ino != 0 {
		n = f.cache.intern(a)
		if n.following++; n.following == 1 {
			f.cache.update(n, a)
		}
		f.nodes = append(f.nodes, n)
	}
	f.cache.learn(l, n)
}

func (f *following) beginInode(ctx context.Context) error {
	kind, err := f.enter(ctx, f.op.Ino, &f.nodes)
	if err != nil {
		return err
	}
	n := f.nodes[len(f.nodes)-1]
	var a meta.Attr
	if kind == syscall.S_IFREG && slices.Contains([]meta.OpKind{meta.OpWrite, meta.OpPunch, meta.OpSetAttr}, f.op.Kind) {
		a, f.tenure, err = f.remote.Lease(ctx, n.Remote, f.writeBack)
	} else {
		a, err = f.remote.Stat(ctx, n.Remote)
	}
	if err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.op.Kind == meta.OpWrite && !f.writeBack {
		n.writes = append(n.writes, f)
	}
	// A different ctime may be that of a concurrent change on this machine, but only under the same lease.
	if f.pending.connected() && (n.following == 1 || f.tenure != 0 && f.tenure != n.tenure) {
		f.cache.update(n, a)
		n.tenure = f.tenure
	}
	return nil
}

// record repeats the operation. It returns false if the Copy has lost track of a name or of contested content instead.
func (f *following) record(created meta.Attr, after []meta.Attr) (complete bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.pending.connected() {
		return false, ErrDisconnected
	}
	before := make([]meta.Attr, len(f.nodes))
	for i, n := range f.nodes {
		before[i] = n.Cur.Attr
	}
	var n *node
	if created.Ino != 0 && (f.tree.remoteNode(created.Ino) != nil || created.Mode&syscall.S_IFMT == syscall.S_IFREG && created.Size > 0) {
		err = errs.Exists.Err() // it has opened the file that another node had just created
	} else if n, err = f.editor.apply(&f.op, created.Ino); err == nil && created.Ino != 0 {
		n.Cur.Attr, n.Born, n.Filled = created, n.Touched, created.Ctime
		*n.Base = n.Cur
	}
	for i, n := range f.nodes {
		if f.tree.foreign(n) {
			continue
		}
		a := after[i]
		same := a.Ino != 0 && (n.following > 1 || a.Size == n.Cur.Attr.Size && (f.tenure != 0 || a.Mtime == before[i].Mtime))
		if f.writeBack {
			for _, w := range n.writes {
				w.contested = w.contested || n.Cur.Data != nil && disagree(&w.op, &f.op)
			}
		}
		f.pending.pinBase(n)
		f.tree.touch(n)
		if n.isFile() && (err != nil || f.contested || !same && n.alive() || n.edited() && int64(a.Size) > f.limit()/2) {
			f.cache.uncache(n)
			n.gap = n.Touched
		}
		if a.Ino != 0 {
			n.Stamps = append(n.Stamps, stamp{At: n.Touched, Ctime: a.Ctime, Edit: n.Cur.Edit, Mode: a.Mode, Gid: a.Gid})
			n.adoptAttr(a, before[i])
		}
	}
	if err != nil {
		for _, l := range f.links() {
			f.cache.forgetEntry(l)
			f.tree.node(l.Dir).Complete = false
		}
	}
	return !f.contested && (err == nil || len(f.dirs) == 0), nil
}

// disagree reports whether two writes put different bytes at one offset. A contested append shows in the file's size.
func disagree(a, b *meta.Op) bool {
	if a.Off > b.Off {
		a, b = b, a
	}
	if b.Off-a.Off >= uint64(len(a.Value)) {
		return false
	}
	shared := a.Value[b.Off-a.Off:]
	n := min(len(shared), len(b.Value))
	return !bytes.Equal(shared[:n], b.Value[:n])
}

// adoptAttr takes the attributes that the volume gave the node, unless a concurrent change has recorded later ones.
func (n *node) adoptAttr(a, before meta.Attr) {
	if a.Ctime < before.Ctime && !n.isDir() {
		a = before
	}
	if n.Cur.Data != nil {
		a.Size = n.Cur.Data.Size
	}
	if n.Filled == before.Ctime {
		n.Filled = a.Ctime
	}
	n.Cur.Attr = a
}

func (f *following) end() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range slices.Concat(f.dirs, f.nodes) {
		n.following--
		n.writes = slices.DeleteFunc(n.writes, func(w *following) bool { return w == f })
		f.tree.touch(n)
	}
}

// Flush makes the tentative changes durable in the volume.
func (fl *Follower) Flush(ctx context.Context) error {
	now := fl.BeginFlush()
	err := fl.remote.Flush(ctx)
	if err == nil {
		fl.Confirm(now)
	}
	return err
}

// Confirm says that the changes that were followed up to a Tick are durable in the volume.
func (fl *Follower) Confirm(until Tick) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if fl.pending.connected() {
		fl.pending.confirm(until)
	}
}

// Covers reports whether the Copy has all changes that this machine made to an inode of the volume.
func (fl *Follower) Covers(remote ids.Inode) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	n := fl.tree.remoteNode(remote)
	return n != nil && n.gap == 0 && !n.Lost && (n.cached() || n.Base != nil)
}

// Whole reports whether a disconnection would lose no change.
func (fl *Follower) Whole() bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for n := range fl.pending.allDirty() {
		if n.gap != 0 {
			return false
		}
	}
	return true
}

// flushPoint is a node's version at the beginning of a flush.
type flushPoint struct {
	at Tick
	version
}

// BeginFlush returns the Tick for Confirm, before the caller flushes the followed changes.
func (fl *Follower) BeginFlush() Tick {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for n := range fl.pending.allDirty() {
		if last := len(n.flushing) - 1; n.Kept && (last < 0 || n.flushing[last].at < n.Touched) {
			fl.tree.seal(n)
			n.flushing = append(n.flushing, flushPoint{fl.tree.currentTick(), n.Cur})
		}
	}
	return fl.tree.currentTick()
}

// ErrDisconnected says that Follow did not record a change. The caller disconnects, and repeats it with Editor.Apply.
var ErrDisconnected = errors.New("the volume was disconnected during the operation")
