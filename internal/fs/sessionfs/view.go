package sessionfs

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// firstView begins the numbers of views, at the end of the range that package procfs fills from the start.
const firstView = ids.Synthetic | 0x3f<<56

func isView(id ids.Inode) bool { return id>>56 == firstView>>56 }

// file is a regular file that has views, or a request that may create one.
type file struct {
	ino     ids.Inode
	opening chan struct{} // held while an open chooses its copy
	pins    int
	views   []*view
	current *view    // where lookups of the published version lead; may be nil
	drafts  []*draft // oldest first

	unlinked atomic.Bool // by a program on this node
}

// view is a kernel inode of a file.
type view struct {
	id       ids.Inode
	file     *file
	slot     *fusefs.Slot
	settling sync.Mutex

	users   int // handles, and opens that have chosen the view
	handles map[uint64]*handle
	copy    *copies.Copy // nil without users
	draft   *draft       // nil without writers

	size      uint64 // in the latest reply
	resized   bool   // replies have differed, and the kernel may have dropped the latest
	pages     uint64 // the copy from which the kernel may have pages
	differsAt int64  // a ctime at which the file is known to differ from the copy
}

func (v *view) lookups() uint64 { return v.slot[viewLookups].Load() }
func (v *view) backing() int32  { return int32(v.slot[viewBacking].Load()) }

// tracks reports whether the file may have views.
func (t *Tree) tracks(ino ids.Inode) bool {
	if !t.active.Load() {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.files[ino] != nil
}

// resolve returns the inode behind a number of the kernel, and the view if it is one.
func (t *Tree) resolve(id ids.Inode) (ids.Inode, *view) {
	if !isView(id) {
		return id, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if v := t.views[id]; v != nil {
		return v.file.ino, v
	}
	return id, nil
}

func (t *Tree) inode(id ids.Inode) ids.Inode {
	ino, _ := t.resolve(id)
	return ino
}

// Inode returns the inode behind a node ID of the kernel.
func (t *Tree) Inode(node ids.Inode) ids.Inode { return t.inode(node) }

// binding returns a view's copy and draft; both are nil for a nil view.
func (t *Tree) binding(v *view) (*copies.Copy, *draft) {
	if v == nil {
		return nil, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return v.copy, v.draft
}

// pin returns a file's state, which lasts until unpin.
func (t *Tree) pin(ino ids.Inode) *file {
	t.active.Store(true)
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[ino]
	if f == nil {
		f = &file{ino: ino, opening: make(chan struct{}, 1)}
		t.files[ino] = f
	}
	f.pins++
	return f
}

func (t *Tree) unpin(f *file) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.pins--
	t.prune(f)
}

// prune drops the views that nothing refers to, and then the file. The caller holds t.mu.
func (t *Tree) prune(f *file) {
	f.views = slices.DeleteFunc(f.views, func(v *view) bool {
		if v.users > 0 || v.lookups() > 0 {
			return false
		}
		if f.current == v {
			f.current = nil
		}
		delete(t.views, v.id)
		t.cfg.Memory.Free(v.slot)
		return true
	})
	if len(f.views) == 0 && f.pins == 0 {
		delete(t.files, f.ino)
	}
}

// newView adds an unbound view. The caller holds t.mu.
func (t *Tree) newView(f *file) *view {
	t.lastView++
	return t.addView(f, t.cfg.Memory.Take(slotView, uint64(t.lastView), uint64(f.ino)))
}

func (t *Tree) addView(f *file, s *fusefs.Slot) *view {
	v := &view{id: ids.Inode(s[viewID].Load()), file: f, slot: s}
	f.views, t.views[v.id] = append(f.views, v), v
	return v
}

// bind gives a view its copy, and takes over the caller's use of that. The caller holds t.mu.
func (v *view) bind(c *copies.Copy, size uint64) {
	v.copy, v.differsAt = c, 0
	v.slot[viewCopy].Store(c.ID)
	v.slot[viewMtime].Store(uint64(c.Record().Attr.Mtime))
	v.noteSize(size)
}

func (v *view) noteSize(size uint64) {
	v.size, v.resized = size, v.resized || v.lookups() > 0 && size != v.size
}

// leave ends a use of a view.
func (t *Tree) leave(v *view) {
	t.mu.Lock()
	if v.users--; v.users > 0 {
		t.mu.Unlock()
		return
	}
	c, backing := v.copy, int32(v.slot[viewBacking].Swap(0))
	v.copy, v.handles = nil, nil
	v.slot[viewCopy].Store(0)
	t.prune(v.file)
	t.mu.Unlock()
	if backing != 0 {
		if err := t.mount.CloseBacking(backing); err != nil {
			t.cfg.Log.Warn("the kernel may keep a cached file open", "err", err)
		}
	}
	t.store.Release(c)
}

// settle makes the kernel's size and pages of a view agree with its copy.
func (t *Tree) settle(ctx context.Context, v *view) error {
	v.settling.Lock()
	defer v.settling.Unlock()
	t.mu.Lock()
	id, stale, resized := v.copy.ID, v.pages != 0 && v.pages != v.copy.ID, v.resized
	t.mu.Unlock()
	if stale {
		if _, err := t.mount.InvalidateInode(v.id, 0, 0); err != nil {
			return err
		}
	}
	if resized {
		ctx, cancel := t.cfg.Client.Waits(v.file.ino.Volume()).Bounded(ctx)
		defer cancel()
		if _, err := t.mount.Refresh(ctx, v.id); err != nil {
			return err
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	v.pages, v.resized = id, false
	return nil
}

// show turns the file's attributes into the view's. The caller holds t.mu.
func (v *view) show(a *meta.Attr) {
	switch d := v.draft; {
	case d != nil && v.copy.Unpublished():
		a.Size, a.Mtime = d.size.Load(), d.mtime()
		a.Alloc, a.Ctime = a.Size, max(a.Ctime, d.ctime.Load())
	case v.copy == nil:
		v.noteSize(a.Size)
	case !v.copy.Record().Matches(a):
		old := &v.copy.Record().Attr
		a.Size, a.Alloc, a.Mtime = old.Size, old.Alloc, old.Mtime
		a.Mode &^= setID // those were granted to other content
	}
}

// setID are the set-user-ID and set-group-ID bits.
const setID = syscall.S_ISUID | syscall.S_ISGID

// upToDate reports whether a view may serve a new open of a file with attributes a.
func (t *Tree) upToDate(ctx context.Context, v *view, a *meta.Attr) bool {
	t.mu.Lock()
	c, drafted, differs := v.copy, v.draft != nil, v.differsAt == a.Ctime
	t.mu.Unlock()
	if c == nil || drafted && c.Unpublished() || c.Record().Matches(a) || !differs && t.sameLayout(ctx, c, a) {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if v.copy == c {
		v.differsAt = a.Ctime
	}
	return false
}

// present is show for a caller without t.mu.
func (t *Tree) present(ctx context.Context, v *view, a *meta.Attr) {
	t.upToDate(ctx, v, a) // recognizes changes that have left the content alone
	t.mu.Lock()
	defer t.mu.Unlock()
	v.show(a)
}

// count makes e a lookup of the view. The caller holds t.mu.
func (v *view) count(e *vfs.Entry) {
	v.show(&e.Attr)
	v.slot[viewLookups].Add(1)
	e.Alias, e.Named = v.id, 0
}
