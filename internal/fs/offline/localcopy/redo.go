package localcopy

import (
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// redoLog has the changes of a disconnected Copy that may not be on the disk yet, in memory that outlives the daemon.
// An entry is the Tick before the change, the length of the encoded operation, and that operation. A nil log keeps nothing.
type redoLog struct{ log *fusefs.Log }

const redoHead = 12 // bytes

func (r redoLog) add(before Tick, op *meta.Op) {
	if r.log == nil {
		return
	}
	encoded := wire.MustMarshal(op)
	if b, _, done := r.log.Add(redoHead + len(encoded)); b != nil {
		binary.NativeEndian.PutUint64(b, uint64(before))
		binary.NativeEndian.PutUint32(b[8:], uint32(len(encoded)))
		copy(b[redoHead:], encoded)
		done()
	}
}

// cut returns a function that drops the entries so far. The caller holds Copy.mu.
func (r redoLog) cut() (drop func()) {
	if r.log == nil {
		return func() {}
	}
	cut := r.log.Cut()
	return func() { r.log.Drop(cut)() }
}

// redo repeats the changes that the previous daemon made after its last save. With the same Ticks, new nodes get the
// IDs that the kernel knows. Editor.Apply has saved everything else that they need.
func (c *Copy) redo(r redoLog) error {
	if r.log == nil {
		return nil
	}
	saved := c.tree.currentTick()
	for _, b := range r.log.Entries() {
		before := Tick(binary.NativeEndian.Uint64(b))
		if before < saved {
			continue
		}
		var op meta.Op
		if err := wire.Unmarshal(b[redoHead:][:binary.NativeEndian.Uint32(b[8:])], &op); err != nil {
			return err
		}
		c.tree.loadTick(max(before, c.tree.currentTick()))
		if _, err := c.Editor.Apply(op); err != nil {
			return err
		}
	}
	return nil
}

// RedoFailure returns why Open could not repeat all the last changes of the previous daemon, or nil.
func (c *Copy) RedoFailure() error { return c.redoFailure }

// Reserve keeps an ID that the kernel got from the previous daemon from being given to a new node.
func (c *Copy) Reserve(id ids.Inode) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if id&localIDs != 0 {
		c.tree.loadTick(max(c.tree.currentTick(), Tick(id-(c.tree.root()|localIDs))))
	}
}
