package offline

import (
	"context"
	"errors"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The layer keeps what it has given to the kernel in fusefs.Memory: handles, lookups and locks. The next daemon resumes
// a volume in the state in which it was. A connected volume's unflushed changes are in the client's journal, and a
// disconnected one's unsaved changes in the local copy's redo log.

// Kinds of slots. They, their words and their flags are part of the memory's format. The first word after the kind is
// always an inode, which names the volume.
const (
	slotDisconnected = fusefs.SlotOffline + iota // the root of a volume that is disconnected
	slotHandle
	slotReference
	slotLock

	slotInode = 1

	handleNumber      = 2
	handleFlags       = 3 // those of open(2), and handleLost
	handleRequest     = 4
	handleBelowInode  = 5
	handleBelowNumber = 6 // 0 if the client does not have the file open

	handleLost = 1 << 32

	referenceCount  = 2
	referenceRemote = 3
	referenceBelow  = 4

	lockHandle = 2
	lockKind   = 3 // in the upper half, and the type in the lower
	lockHolder = 4
	lockStart  = 5
	lockEnd    = 6
	lockPid    = 7

	// redoOwner and a volume's number name its redo log. The client's logs have the numbers of groups.
	redoOwner = 1 << 62
)

// inheritance is the slots that the previous daemon has left, by volume.
type inheritance map[ids.Volume][]*fusefs.Slot

// inherit restores the handles of routes, and returns the other slots.
func (t *Tree) inherit() inheritance {
	left := inheritance{}
	for s := range t.cfg.Memory.Slots() {
		if kind := s[0].Load(); kind == slotHandle && s[handleNumber].Load()&routeHandle != 0 {
			t.routes.handles.restore(s)
		} else if slotDisconnected <= kind && kind <= slotLock {
			v := ids.Inode(s[slotInode].Load()).Volume()
			left[v] = append(left[v], s)
		}
	}
	return left
}

// restore adopts a handle. When it was opened is unknown, which counts as before any conflict.
func (ht *handleTable) restore(s *fusefs.Slot) *handle {
	flags := s[handleFlags].Load()
	h := &handle{id: ids.Inode(s[slotInode].Load()), number: s[handleNumber].Load(), flags: uint32(flags), request: s[handleRequest].Load(), slot: s}
	h.lost.Store(flags&handleLost != 0)
	if number := s[handleBelowNumber].Load(); number != 0 {
		h.below.Store(&clientHandle{ino: ids.Inode(s[handleBelowInode].Load()), number: number})
	}
	ht.byNumber[h.number], ht.last = h, max(ht.last, h.number&^(ownHandle|routeHandle))
	return h
}

// save records what has changed of a handle.
func (h *handle) save() {
	h.saving.Lock()
	defer h.saving.Unlock()
	if h.slot == nil {
		return
	}
	if h.lost.Load() {
		h.slot[handleFlags].Or(handleLost)
	}
	h.slot[handleBelowNumber].Store(0)
	if b := h.below.Load(); b != nil {
		h.slot[handleBelowInode].Store(uint64(b.ino))
		h.slot[handleBelowNumber].Store(b.number)
	}
}

// saveLocks returns new slots for one owner's locks on a file.
func (lt *lockTable) saveLocks(h *handle, locks []meta.Lock) (slots []*fusefs.Slot) {
	for _, l := range locks {
		slots = append(slots, lt.memory.Take(slotLock, uint64(h.id), h.number, uint64(l.Kind)<<32|uint64(l.Type), l.Owner, l.Start, l.End, uint64(l.Pid)))
	}
	return slots
}

// restore adopts the previous daemon's state of the volume, which nothing uses yet. It reports whether that was connected.
func (v *volume) restore(slots []*fusefs.Slot) (connected bool) {
	for _, s := range slots {
		switch id := ids.Inode(s[slotInode].Load()); s[0].Load() {
		case slotDisconnected:
			v.disconnected = s
		case slotHandle:
			v.handles.restore(s)
			v.local.Cache.Opened(id, 1)
		case slotReference:
			v.local.Reserve(id)
			v.refs.lookups[id] = reference{s[referenceCount].Load(), ids.Inode(s[referenceRemote].Load()), s[referenceBelow].Load(), s}
		}
	}
	for _, s := range slots {
		if s[0].Load() != slotLock {
			continue
		}
		h, kind := v.handle(ids.Inode(s[slotInode].Load()), s[lockHandle].Load()), s[lockKind].Load()
		l := meta.Lock{Kind: meta.LockKind(kind >> 32), Type: uint32(kind), Owner: s[lockHolder].Load(),
			Start: s[lockStart].Load(), End: s[lockEnd].Load(), Pid: uint32(s[lockPid].Load())}
		b := h.below.Load()
		b.noteLock(l)
		if err := v.locks.set(h, l, b, func() bool { return true }); err != nil {
			v.log.Error("a lock is lost with the previous daemon", "inode", uint64(h.id), "err", err)
		}
		v.t.cfg.Memory.Free(s)
	}
	if err := v.local.RedoFailure(); err != nil {
		v.log.Error("the offline changes of the previous daemon's last second are lost", "err", err)
		v.failWriters(func(*handle) bool { return true })
	}
	return v.disconnected == nil
}

// failWriters makes some of the handles that are open for writing return an error from now on.
func (v *volume) failWriters(which func(*handle) bool) {
	for _, h := range v.handles.all() {
		if h.writes() && which(h) {
			h.lost.Store(true)
			h.save()
		}
	}
}

// markDisconnected records the volume's state for the next daemon. The caller holds v.switching.
func (v *volume) markDisconnected(is bool) {
	if m := v.t.cfg.Memory; is && v.disconnected == nil {
		v.disconnected = m.Take(slotDisconnected, uint64(v.id.Root()))
	} else if !is {
		m.Free(v.disconnected)
		v.disconnected = nil
	}
}

// resumeDisconnected completes a disconnection that the previous daemon may only have begun.
func (v *volume) resumeDisconnected() {
	v.t.below.Abandon(v.id, "the daemon was restarted while the volume was disconnected")
	v.releaseBelow()
	go func() { // the local copy may have been rolled back
		for _, id := range v.refs.known() {
			v.invalidate(id, true)
		}
	}()
}

// catchUpInherited waits until the client has flushed the previous daemon's changes, and brings them into the local
// copy for the files that are still open.
func (v *volume) catchUpInherited(ctx context.Context) {
	for period := v.connected.current(); period != nil && period.Err() == nil && ctx.Err() == nil; clock.Sleep(ctx, tick) {
		err := v.t.below.SettleVolume(ctx, v.id)
		for _, h := range v.handles.all() {
			if err == nil && h.flags&syscall.O_DIRECTORY == 0 && v.local.View.RemoteOf(h.id) != 0 {
				if _, err = v.local.Fetcher.Restat(ctx, h.id); errs.Has(err, errs.NotFound) {
					err = nil
				}
				v.want(h.id)
			}
		}
		if err == nil && !v.cluster.Lost() {
			v.refillWritten(ctx)
			v.inherited.Store(false)
			return
		}
	}
}

// refillWritten caches the files that are open for writing again. Programs wait meanwhile, because a fetch would never
// catch up with their writes. If it fails, those files are only unavailable offline.
func (v *volume) refillWritten(ctx context.Context) {
	handles := slices.DeleteFunc(v.handles.all(), func(h *handle) bool { return !h.writes() || v.local.View.Fresh(h.id) || !v.worthCaching(h.id) })
	held, cancel := context.WithTimeout(ctx, switchLimit)
	defer cancel()
	if len(handles) == 0 || !v.gate.close(held) {
		return
	}
	v.flushWithin(held)
	for _, h := range handles {
		_ = v.local.Fetcher.Fill(held, h.id)
	}
}

// Save makes the local copies durable on this machine's disk, before the daemon ends without unmounting.
func (t *Tree) Save() (err error) {
	for _, v := range t.all() {
		err = errors.Join(err, v.local.Sync())
	}
	return err
}
