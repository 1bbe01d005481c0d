package sessionfs

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// maxSize is the largest file, in bytes, that can be written: its extents must fit into one log entry.
	maxSize = 15 << 30
	// roomStep is how many bytes of local disk a growing draft claims at a time, at most.
	roomStep = 8 << 20
)

// draft is a view's copy while it is open for writing. The copy's record describes the base: the version
// that was fetched or last published.
type draft struct {
	view  *view
	slot  *fusefs.Slot
	size  atomic.Uint64
	ctime atomic.Int64
	ended chan struct{}

	writers int // guarded by Tree.mu; at 0 the draft is ending

	mu      sync.Mutex
	copy    *copies.Copy
	over    bool
	path    string          // at the first change; empty after a restart
	cut     uint64          // the base counts only below this offset
	changed map[uint64]bool // chunks that differ from the base
	written uint64          // bytes since the base
	room    uint64          // bytes that may be written before the store is asked again
	session *client.Writers // of the unpublished changes; nil after a restart
}

func (d *draft) mtime() int64         { return int64(d.slot[draftMtime].Load()) }
func (d *draft) baseCtime() int64     { return int64(d.slot[draftBase].Load()) }
func (d *draft) has(flag uint64) bool { return d.slot[draftFlags].Load()&flag != 0 }

// rebase notes that the draft equals its copy's record. The caller holds d.mu.
func (d *draft) rebase() {
	a := &d.copy.Record().Attr
	d.size.Store(a.Size)
	d.cut, d.changed, d.written = a.Size, map[uint64]bool{}, 0
	d.slot[draftMtime].Store(uint64(a.Mtime))
	if a.Ctime != 0 { // otherwise it lacks the appends of others
		d.slot[draftBase].Store(uint64(a.Ctime))
	}
	d.slot[draftTail].Store(a.Size)
	d.slot[draftSentEnd].Store(0)
	d.slot[draftFlags].Or(flagAppends)
	d.slot[draftFlags].And(^(flagTimed | flagKillPriv | flagKillSetgid | flagEmptied | flagIncomplete))
}

// addDraft makes a bound view's copy a draft. The caller holds t.mu.
func (t *Tree) addDraft(v *view, s *fusefs.Slot) *draft {
	d := &draft{view: v, slot: s, copy: v.copy, changed: map[uint64]bool{}, ended: make(chan struct{})}
	v.draft, v.file.drafts, t.drafts[d] = d, append(v.file.drafts, d), true
	return d
}

func (t *Tree) startDraft(ctx context.Context, f *file, at *view, flags uint32) (*view, error) {
	a, err := t.stat(ctx, f.ino)
	if err != nil {
		return nil, err
	}
	var state uint64
	if a.Size == 0 {
		state |= flagNew
	}
	if truncates(flags) {
		state |= flagRewrite
	}
	c, err := t.workingCopy(ctx, a, truncates(flags))
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.vacant(f, at)
	if f.current == v {
		f.current = nil
	}
	v.bind(c, c.Record().Attr.Size)
	if truncates(flags) { // the kernel empties the inode itself
		v.resized = false
	}
	d := t.addDraft(v, t.cfg.Memory.Take(slotDraft, uint64(v.id), state))
	d.rebase()
	v.users, d.writers = 1, 1
	return v, nil
}

// workingCopy returns a writable copy of a file, or an empty one.
func (t *Tree) workingCopy(ctx context.Context, a meta.Attr, empty bool) (*copies.Copy, error) {
	if empty || a.Size == 0 {
		c, err := t.store.Create(0, 0)
		if err == nil {
			layout := t.layoutAt(ctx, &a) // for overtaken
			a.Size = 0
			c.SetRecord(&copies.Record{Attr: a, Layout: layout, Sums: copies.Sums{}})
		}
		return c, err
	}
	c, err := t.fetch(ctx, a.Ino)
	if err != nil {
		return nil, err
	}
	return t.store.Writable(c)
}

// draftFor returns the draft that an open with these flags shares, or nil.
//
// A process sees its own changes, and everyone on the node sees a file that was empty, because programs hand
// such files to each other by name. Writers share a draft so that appends are not lost, unless they start from scratch.
func (t *Tree) draftFor(req vfs.Request, f *file, flags uint32) *draft {
	t.mu.Lock()
	drafts := slices.DeleteFunc(slices.Clone(f.drafts), func(d *draft) bool { return d.writers == 0 })
	if len(drafts) == 0 || truncates(flags) && !writes(flags) {
		t.mu.Unlock()
		return nil
	}
	latest := drafts[len(drafts)-1]
	shared := latest.has(flagNew) || writes(flags)
	if truncates(flags) {
		shared = latest.has(flagNew) && !latest.has(flagRewrite)
	}
	t.mu.Unlock()
	if !shared || len(drafts) > 1 {
		if own := t.heldDraft(drafts, func() []int { return []int{int(req.Pid)} }); own != nil || !shared {
			return own
		}
	}
	return latest
}

// joinDraft enters the view of the draft that an open shares. If it returns nil, the drafts that were ending are published.
func (t *Tree) joinDraft(ctx context.Context, req vfs.Request, f *file, flags uint32) (v *view, err error) {
	if d := t.draftFor(req, f, flags); d != nil {
		d.mu.Lock()
		ok := !d.over
		if ok && !d.copy.Unpublished() {
			ok, err = t.sameContent(ctx, d.copy, f.ino)
		}
		t.mu.Lock()
		if ok && d.writers > 0 {
			v = d.view
			if v.users++; writes(flags) {
				d.writers++
			}
		}
		t.mu.Unlock()
		d.mu.Unlock()
	}
	if v != nil || err != nil {
		return v, err
	}
	return nil, t.awaitEnding(ctx, f)
}

// awaitEnding waits for the drafts of a file, or of all if f is nil, that have lost their last writer.
func (t *Tree) awaitEnding(ctx context.Context, f *file) error {
	var drafts []*draft
	t.mu.Lock()
	if f != nil {
		drafts = slices.Clone(f.drafts)
	} else {
		drafts = slices.Collect(maps.Keys(t.drafts))
	}
	drafts = slices.DeleteFunc(drafts, func(d *draft) bool { return d.writers > 0 })
	t.mu.Unlock()
	for _, d := range drafts {
		select {
		case <-d.ended:
		case <-ctx.Done():
			return opctx.Err(ctx, "a file is still being published")
		}
	}
	return nil
}

func (t *Tree) hasDrafts(volume ids.Volume) bool {
	if !t.active.Load() {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for d := range t.drafts {
		if d.view.file.ino.Volume() == volume {
			return true
		}
	}
	return false
}

// modify precedes each change of [off, end) through a handle, which may be 0. The caller holds d.mu.
func (t *Tree) modify(req vfs.Request, d *draft, fh, off, end uint64, appends bool) error {
	ino := d.view.file.ino
	if !d.copy.Unpublished() {
		d.slot[draftMtime].Store(uint64(d.copy.Record().Attr.Mtime))
		d.path = t.path(ino)
		if err := d.copy.MarkUnpublished(d.path); err != nil {
			return err
		}
		d.session = &client.Writers{}
		d.slot[draftBase].Store(uint64(max(d.baseCtime(), d.copy.Record().Attr.Ctime))) // it may have been found current since
	}
	if d.session != nil {
		t.cfg.Client.AddWriter(d.session, req, ino, fh)
	}
	if !appends || off < d.tail() {
		d.slot[draftFlags].And(^flagAppends)
	}
	for i := off / copies.ChunkSize; i*copies.ChunkSize < end; i++ {
		d.changed[i] = true
	}
	now := max(clock.Cluster().UnixNano(), d.copy.Record().Attr.Ctime+1)
	d.ctime.Store(now)
	d.slot[draftMtime].Store(uint64(now))
	d.slot[draftFlags].And(^flagTimed)
	if h := t.handle(d.view, fh); h != nil {
		h.slot[handleState].Or(stateWrote)
	}
	if req.Uid != 0 || req.Pid == 0 { // the writer of a mapped page is unknown
		d.slot[draftFlags].Or(flagKillPriv)
		if a := &d.copy.Record().Attr; req.Pid != 0 && a.Mode&syscall.S_ISGID != 0 && !req.KeepsSetgid(a.Gid) {
			d.slot[draftFlags].Or(flagKillSetgid)
		}
	}
	return nil
}

func checkSize(size uint64) error {
	if size > maxSize {
		return errs.E(errs.TooLarge, "write", "", "a session volume cannot publish files of more than %d GiB", maxSize>>30)
	}
	return nil
}

// resize truncates or extends a draft. The caller holds d.mu.
func (t *Tree) resize(req vfs.Request, d *draft, fh, size uint64) error {
	if err := checkSize(size); err != nil {
		return err
	}
	idle := size == 0 && d.size.Load() == 0 && d.has(flagNew) && fh == 0 // O_TRUNC on an empty file, as for a job's output
	if err := t.modify(req, d, fh, size, size, idle); err != nil {       // marks a chunk that is cut in two
		return err
	}
	if size != d.size.Load() { // ext4 starts writing a file at close if it was ever truncated to 0
		if err := d.copy.File.Truncate(int64(size)); err != nil {
			return err
		}
	}
	if size == 0 {
		d.slot[draftFlags].Or(flagEmptied)
		d.slot[draftFlags].And(^flagIncomplete)
	}
	d.cut = min(d.cut, size)
	d.size.Store(size)
	return nil
}

// makeRoom refuses n bytes before end unless they fit here and in the volume. Many programs check only their writes
// and not the close. The caller holds d.mu.
func (t *Tree) makeRoom(ctx context.Context, d *draft, end, n uint64, mapped bool) error {
	size, had := max(d.size.Load(), end), d.copy.Record().Attr.Alloc
	if err := checkSize(size); err != nil {
		return err
	}
	if growth := min(d.written+n, size-min(size, had)); growth > 0 && !mapped { // a refused page would be lost
		if err := t.cfg.Client.CheckGrowth(ctx, d.view.file.ino, growth); err != nil {
			return err
		}
	}
	if d.room < n {
		step := max(n, min(d.written, roomStep))
		if err := t.store.MakeRoom(d.copy, step); err != nil {
			return err
		}
		d.room = step
	}
	d.room, d.written = d.room-n, d.written+n
	return nil
}

// collectPages makes the kernel write the dirty pages of mappings to the draft.
func (t *Tree) collectPages(req vfs.Request, d *draft) error {
	t.mu.Lock()
	mappable := d.view.draft == d && d.has(flagMappable)
	t.mu.Unlock()
	if !mappable {
		return nil
	}
	if _, err := t.mount.InvalidateInode(d.view.id, 0, 0); err != nil {
		return err
	}
	return t.mount.AwaitWriteBacks(context.WithValue(req.Connection(), vfs.OriginKey{}, req.Origin), d.view.id)
}
