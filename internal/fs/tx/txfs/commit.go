package txfs

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/tx"
)

const (
	// opExtents bounds the extents of one operation, which must fit a log entry with room to spare.
	opExtents = 1024
	// releaseLimit is how long Freeze waits for the kernel to release the files of processes that have ended.
	releaseLimit = time.Minute
)

// Freeze ends all changes, and returns when their blocks are stored. The view's processes must have ended.
func (v *View) Freeze() error {
	ctx, cancel := context.WithTimeout(v.ctx, releaseLimit)
	defer cancel()
	v.mu.Lock()
	defer v.mu.Unlock()
	for v.writers > 0 && v.Err() == nil { // the kernel releases a handle after the last dirty page of its mappings
		if v.wait(ctx) != nil {
			v.doom(errs.E(errs.Busy, "", "", "a process outside the transaction has one of its files open for writing"))
		}
	}
	v.frozen = true
	for ino := range v.runs {
		v.fatal(v.endRun(ino))
	}
	v.storePacks()
	v.mu.Unlock()
	v.stores.Wait()
	v.mu.Lock()
	return v.Err()
}

// Parts returns what to commit, in the order of the volumes. It is called once, after Freeze.
func (v *View) Parts() (parts []tx.Part, err error) {
	memory := func(dryRun int) error { return v.cfg.Memory(v.memory + dryRun) } // in place of the drafts
	for _, id := range slices.Sorted(maps.Keys(v.volumes)) {
		vol := v.volumes[id]
		for _, ino := range slices.Sorted(maps.Keys(vol.edits)) {
			if err := vol.recordWrites(ino); err != nil {
				return nil, err
			}
		}
		vol.draft, vol.edits = nil, nil // the commit needs the memory
		parts = append(parts, tx.Part{Volume: id, Guards: vol.guards, Ops: vol.stamped, Memory: memory})
	}
	v.timeline = v.newTimeline()
	return parts, v.Err()
}

// ReadSet returns parts without operations. It is called between Freeze and Parts.
func (v *View) ReadSet() (parts []tx.Part) {
	for _, id := range slices.Sorted(maps.Keys(v.volumes)) {
		parts = append(parts, tx.Part{Volume: id, Guards: v.volumes[id].guards})
	}
	return parts
}

// recordWrites logs the new extents that remain of a file. The log has removed from the base's whatever was cut off or punched.
func (vol *volume) recordWrites(ino ids.Inode) error {
	a, err := vol.draft.GetAttr(ino)
	if err != nil || a.Nlink == 0 || vol.edits[ino]&written == 0 {
		return err
	}
	op := meta.Op{Kind: meta.OpWrite, Ino: ino, Size: a.Size}
	exact := vol.edits[ino]&writtenLast != 0 // a single write then gives the draft's mtime
	err = vol.extents(ino, 0, func(e meta.Extent) bool {
		if b := vol.view.blockOf(&e); b != nil {
			if len(op.Extents) == opExtents {
				vol.record(op)
				op.Extents, exact = op.Extents[:0], false
			}
			e.Block = &b.name
			op.Extents = append(op.Extents, e)
		}
		return true
	})
	if !exact {
		vol.record(op)
		op = meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: meta.SetMtime, Mtime: a.Mtime}
	}
	op.Time = a.Ctime
	vol.record(op)
	return err
}

func (vol *volume) logged(yield func(meta.Op) bool) {
	for _, b := range vol.log {
		var op meta.Op
		if err := wire.Unmarshal(b, &op); err != nil {
			panic(err) // record has encoded it
		}
		if !yield(op) {
			return
		}
	}
}

func (vol *volume) guards(yield func(tx.Guard) bool) {
	for _, at := range slices.SortedFunc(maps.Keys(vol.names), place.compare) {
		if !yield(tx.Guard{Dir: at.dir, Name: at.name, Ino: vol.names[at]}) {
			return
		}
	}
	writes := false // a read-only transaction is ordered before a later lock holder
	for _, other := range vol.view.volumes {
		writes = writes || len(other.log) > 0
	}
	for _, ino := range slices.Sorted(maps.Keys(vol.uses)) {
		u := vol.uses[ino]
		if !yield(tx.Guard{Ino: ino, Unchanged: u&read != 0, Unlocked: u&exclusive != 0, Shared: writes && u&shared != 0}) {
			return
		}
	}
}
