package localcopy

import (
	"encoding/binary"
	"fmt"

	"github.com/unum-os/unum/internal/base/ids"
)

// load reads the stored records into the parts, and returns the format that they had.
func (c *Copy) load() (storedFormat int, err error) {
	head := header{Format: format}
	err = c.store.load(func(k, v []byte) error { return c.loadRecord(&head, k, v) })
	if err != nil {
		return 0, err
	}
	c.tree.loadTick(head.Tick)
	c.pending.loadState(head.Disconnected, head.Intent)
	c.route, c.name = head.Route, head.Name
	return head.Format, nil
}

// loadRecord passes a record to the part that owns it. The header goes to head.
func (c *Copy) loadRecord(head *header, k, v []byte) error {
	if len(k) < 9 {
		return fmt.Errorf("invalid key %x", k)
	}
	number, name := binary.BigEndian.Uint64(k[1:]), string(k[9:])
	switch k[0] {
	case tagHeader:
		return head.load(v)
	case tagNode:
		return c.pending.loadNode(v)
	case tagEntry:
		return c.pending.loadEntry(Link{ids.Inode(number), name}, v)
	case tagConflict:
		return c.Conflicts.load(number, v)
	case tagKept:
		return c.Hoard.load(name, v)
	case tagOldVersion:
		return c.Undo.loadVersion(ids.Inode(number), v)
	case tagOldName:
		return c.Undo.loadName(Link{ids.Inode(number), name}, v)
	case tagLength:
		return c.chunks.loadLength(number, v)
	}
	return nil
}

// recoverFromCrash repairs a Copy that has just been loaded.
//
// A crash while connected drops the tentative changes. The volume has all that was synced, but it may have fewer of the
// others than this disk, or later ones, so they are neither shown nor sent. What remains of the kept paths must be the
// state of one instant: that of the last confirmed flush.
func (c *Copy) recoverFromCrash(storedFormat int) {
	if !c.pending.isDisconnected() {
		for n := range c.pending.allDirty() {
			if n.Filled = 0; n.Flushed != nil {
				*n.Base = *n.Flushed
				n.Base.Attr.Ctime = unknownCtime // concurrent writes can carry each other's
			} else if n.Cur.Edit != n.Base.Edit && (!n.Kept || storedFormat == firstFormat) { // its base may be older than a sync
				n.Base.Data = nil
			}
		}
		c.Undo.withoutRecording(c.Cache.revert)
	}
	if !c.Undo.empty() {
		c.rollBack()
	}
}

// save writes the present state of all parts as one batch, without waiting for the disk.
func (c *Copy) save() error {
	unlogged := c.store.unlogged
	c.tree.sealAll()
	head := header{Format: format, Tick: c.tree.currentTick(), Disconnected: c.pending.isDisconnected(), Intent: c.pending.openIntent(),
		Route: c.route, Name: c.name}
	err := c.store.save(&head, c.tree.node, c.pending.entryRecord)
	if c.store.unlogged = false; unlogged {
		c.store.needed = c.store.saved
	}
	return err
}

// syncHeld is Sync for a caller that holds mu.
func (c *Copy) syncHeld() error {
	if err := c.save(); err != nil {
		return err
	}
	return c.store.recordSync(c.store.saved, c.store.syncLog())
}

// Sync makes the present state durable on this disk. Programs go on working while it waits for the disk.
func (c *Copy) Sync() error {
	c.mu.Lock()
	err := c.save()
	batch, durable := c.store.lastBatch()
	dropRedone := c.Editor.redo.cut()
	c.mu.Unlock()
	if err == nil && !durable {
		err = c.store.syncLog()
		c.mu.Lock()
		err = c.store.recordSync(batch, err)
		c.mu.Unlock()
	}
	if err == nil {
		dropRedone()
	}
	return err
}
