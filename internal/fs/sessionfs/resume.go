package sessionfs

import (
	"io"
	"math"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Kinds of slots in fusefs.Memory. They, their words and their flags are part of its format.
const (
	slotView = fusefs.SlotAliases + iota
	slotDraft
	slotHandle
	slotLoss
)

// Words of a view's slot.
const (
	viewID = 1 + iota
	viewInode
	viewLookups
	viewCopy
	viewBacking
	viewMtime
)

// Words of a draft's slot.
const (
	draftView = 1 + iota
	draftFlags
	draftMtime
	draftBase    // its ctime
	draftTail    // with flagAppends, where the unpublished bytes begin
	draftSentAt  // where in the file a commit without an answer may have put them
	draftSentEnd // and the draft's size at that time
)

// Flags of a draft.
const (
	flagNew        uint64 = 1 << iota // the file was empty
	flagRewrite                       // it was opened with O_TRUNC
	flagMappable                      // a handle may have a writable mapping
	flagIncomplete                    // a write has failed
	flagTimed                         // a program has set the modification time
	flagKillPriv                      // publishing clears the set-ID bits
	flagEmptied                       // it was truncated to nothing since its base
	flagKillSetgid                    // a writer was not in the file's group
	flagAppends                       // all changes since its base were appends
)

// Words of a handle's slot.
const (
	handleView = 1 + iota
	handleNumber
	handleFlags  // of open(2)
	handleOpener // a thread, and in the upper half a writer's sandbox
	handleRequest
	handleState
	handleLocker // the owner of its exclusive lock
)

// Words of a loss's slot.
const (
	lossSandbox = 1 + iota
	lossOpened
	lossInode
)

// Bits of a handle's state.
const (
	stateWrote  uint64 = 1 << iota // it has made unpublished changes
	stateLocked                    // it has taken an exclusive lock
)

// resume opens the store and adopts the previous process's views. Unpublished copies without one are set aside.
func (t *Tree) resume() error {
	var views []*fusefs.Slot
	drafts, handles, inUse := map[uint64]*fusefs.Slot{}, map[uint64][]*fusefs.Slot{}, map[uint64]bool{}
	for s := range t.cfg.Memory.Slots() {
		switch s[0].Load() {
		case slotView:
			views, inUse[s[viewCopy].Load()] = append(views, s), true
		case slotDraft:
			drafts[s[draftView].Load()] = s
		case slotLoss:
			t.losses[int(s[lossSandbox].Load())] = loss{s, errUnpublished(ids.Inode(s[lossInode].Load()))}
		case slotHandle:
			handles[s[handleView].Load()] = append(handles[s[handleView].Load()], s)
		}
	}
	store, kept, err := copies.Open(t.cfg.Copies, inUse)
	if err != nil {
		return err
	}
	t.store = store
	drafted := map[*copies.Copy]bool{}
	for _, s := range views {
		f, id := t.pin(ids.Inode(s[viewInode].Load())), s[viewID].Load()
		v := t.addView(f, s)
		t.lastView = max(t.lastView, v.id)
		if err := t.resumeView(v, kept[s[viewCopy].Load()], drafts[id], handles[id]); err != nil {
			return errs.Wrap(err, "resume open files", t.cfg.Copies.Dir)
		}
		if v.draft != nil {
			drafted[v.copy] = true
		} else if f.current == nil || f.current.id < v.id {
			f.current = v
		}
		t.unpin(f)
	}
	for _, c := range kept {
		if c.Unpublished() && !drafted[c] {
			t.setAside(c, "the node stopped before the file was published")
		}
		store.Release(c)
	}
	return nil
}

func (t *Tree) resumeView(v *view, c *copies.Copy, draft *fusefs.Slot, handles []*fusefs.Slot) error {
	v.resized, v.pages = true, math.MaxUint64
	writers := 0
	for _, s := range handles {
		h := &handle{slot: s, opened: clock.Now()}
		if c == nil || h.writes() && draft == nil { // the latter was being released
			if h.has(stateWrote) {
				t.blame(h, v.file.ino, errUnpublished(v.file.ino))
			}
			t.cfg.Memory.Free(s)
			continue
		}
		if v.users++; t.addHandle(v, s).writes() {
			writers++
		}
	}
	if writers == 0 {
		t.cfg.Memory.Free(draft)
	}
	if v.users == 0 {
		v.slot[viewCopy].Store(0)
		v.slot[viewBacking].Store(0)
		return nil
	}
	size, err := c.File.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	t.store.Retain(c)
	v.copy = c
	r := *c.Record()
	if r.Attr.Ino == 0 || c.Unpublished() && writers == 0 {
		r.Attr.Ino, r.Attr.Size, r.Attr.Alloc = v.file.ino, uint64(size), uint64(size)
		r.Attr.Mtime, r.Attr.Ctime, r.Sums = int64(v.slot[viewMtime].Load()), 0, nil
	}
	if writers > 0 { // which chunks have changed is unknown, so it will be published whole
		d := t.addDraft(v, draft)
		d.writers, r.Sums = writers, nil
		d.size.Store(uint64(size))
		if !c.Unpublished() {
			r.Attr.Mtime, r.Attr.Ctime = d.mtime(), int64(draft[draftBase].Load())
		}
	}
	c.SetRecord(&r)
	return nil
}

// dropUndelivered releases the handle that the previous process made for a request without answering it.
func (t *Tree) dropUndelivered(req vfs.Request, f *file) {
	request, resent := req.ID()
	if !resent {
		return
	}
	t.mu.Lock()
	for _, v := range f.views {
		for fh, h := range v.handles {
			if h.slot[handleRequest].Load() != request {
				continue
			}
			if d := v.draft; h.writes() && d.writers == 1 && d.size.Load() == 0 { // the open will truncate again
				t.markSafe(v.copy)
			}
			h.slot[handleState].Store(0)
			t.mu.Unlock()
			t.release(v, h, fh)
			return
		}
	}
	t.mu.Unlock()
}
