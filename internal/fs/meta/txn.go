package meta

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// node is an inode during a command.
type node struct {
	inode
	op    int  // the operation that last touched it
	dirty bool // differs from the state
	gone  bool // does not exist

	stored      OwnerUsage // what it counts for in the state
	storedAlloc uint64     // its Attr.Alloc there
	grown       int64      // plus Attr.Extras: by how much the command has changed its extras
}

func (n *node) isDir() bool { return n.Attr.Mode&sIFMT == sIFDIR }
func (n *node) isReg() bool { return n.Attr.Mode&sIFMT == sIFREG }

// txn is the work on one command: inodes and counters are held here and written
// at its end, the rest goes to the batch at once.
type txn struct {
	store
	index    uint64
	session  ids.Session
	own      session             // its record
	numbered bool                // whose numbers have changed
	atomic   *atomicState        // nil unless the command is atomic
	rules    uint8               // of the command: see Rules
	nodes    map[ids.Inode]*node // never ranged over
	order    []*node             // nodes in the order in which they became dirty
	count    *counters
	seen     *counters // as the state has them; count goes before
	folded   []Folded
	edits    lockEdits

	abandoned bool // see Machine.OnAbandoned
	overheads bool // the command has overheadRules; a transaction's step lowers rules

	indexer *indexer   // nil: the volume has no index
	records *recordRun // for the indexer

	authorizer *Authorizer // nil for a trusted node
	denied     bool        // it has refused an operation
	work       int         // see maxClientWork

	// of snapshots
	chore          bool               // no client waits for the command
	past           *history           // nil: not needed yet
	old            map[ids.Inode]bool // see shared; never ranged over
	room           uint64             // bytes that this command may still keep: see maxKept
	steps, stepped int                // keys and bytes that were moved
	most           int                // keys that may be: stepKeys
	asked          ids.Inode          // see inherits
	answer         bool

	// of the operation under way
	op      int
	time    int64
	touched []*node
	gone    []ids.Inode
}

func (t *txn) begin(time int64) {
	t.op++
	t.time, t.touched, t.gone = time, t.touched[:0], nil
}

// node returns an inode that exists, or nil.
func (t *txn) node(ino ids.Inode) *node {
	n, ok := t.nodes[ino]
	if !ok {
		rec, found := t.store.inode(ino)
		n = &node{inode: rec, gone: !found}
		if found {
			n.stored, n.storedAlloc, n.grown = usageOf(&rec), rec.Attr.Alloc, -int64(rec.Attr.Extras())
		}
		t.nodes[ino] = n
	}
	if n.gone {
		return nil
	}
	return n
}

// dir returns a directory in which names may be changed.
func (t *txn) dir(ino ids.Inode) (*node, refusal) {
	n := t.node(ino)
	switch {
	case n == nil || n.isDir() && n.Attr.Nlink == 0:
		return nil, no(errs.NotFound, "directory %d is gone", ino)
	case !n.isDir():
		return nil, no(errs.NotDir, "inode %d is not a directory", ino)
	case n.Attr.Volume != 0:
		return nil, no(errs.NotFound, "directory %d is a mount entry of volume %d, which is gone", ino, n.Attr.Volume)
	}
	return n, done
}

// file returns a regular file.
func (t *txn) file(ino ids.Inode) (*node, refusal) {
	n := t.node(ino)
	switch {
	case n == nil:
		return nil, no(errs.NotFound, "inode %d is gone", ino)
	case n.isDir():
		return nil, no(errs.IsDir, "inode %d is a directory", ino)
	case !n.isReg():
		return nil, no(errs.Invalid, "inode %d is not a regular file", ino)
	}
	return n, done
}

// show puts n among the attributes of the result.
func (t *txn) show(n *node) bool {
	if n.op == t.op {
		return false
	}
	n.op = t.op
	t.touched = append(t.touched, n)
	return true
}

// change marks n as changed by this operation.
func (t *txn) change(n *node) {
	if !t.show(n) {
		return
	}
	n.Attr.Changed(t.time)
	t.soil(n)
}

// changeData is change, and its data or entries changed.
func (t *txn) changeData(n *node) {
	t.change(n)
	n.Attr.Mtime = n.Attr.Ctime
}

func (t *txn) soil(n *node) {
	if !n.dirty {
		n.dirty = true
		t.order = append(t.order, n)
	}
}

// attrs returns what the operation touched and still exists.
func (t *txn) attrs() []Attr {
	out := make([]Attr, 0, len(t.touched))
	for _, n := range t.touched {
		if !n.gone {
			out = append(out, n.Attr)
		}
	}
	return out
}

// counts returns the counters for change.
func (t *txn) counts() *counters {
	if t.count == nil {
		c := *t.known()
		t.count = &c
	}
	return t.count
}

// known returns the counters to be read.
func (t *txn) known() *counters {
	if t.count != nil {
		return t.count
	}
	if t.seen == nil {
		c := t.store.counters()
		t.seen = &c
	}
	return t.seen
}

// set, save, delete and clear change the state: what a snapshot has of it is kept first.
func (t *txn) set(key, value []byte) {
	t.preserve(key)
	t.Put(key, value)
}

func (t *txn) save(key []byte, v any) { t.set(key, wire.MustMarshal(v)) }

func (t *txn) delete(key []byte) {
	t.preserve(key)
	t.Erase(key)
}

// clear deletes the keys in [lo, hi), which are of one inode if a snapshot may have them.
func (t *txn) clear(lo, hi []byte) {
	t.preserveRange(lo, hi)
	t.wipe(lo, hi)
}

// alloc moves the bytes that n's extents cover.
func (t *txn) alloc(n *node, by int64) {
	if by != 0 {
		n.Attr.Alloc = uint64(int64(n.Attr.Alloc) + by)
		c := t.counts()
		c.Bytes = uint64(int64(c.Bytes) + by)
	}
}

// flush writes what the command changed.
func (t *txn) flush() {
	for _, e := range t.edits.order {
		t.writeEdit(e)
	}
	for _, n := range t.order {
		key := t.Key(tagInode, uint64(n.Attr.Ino))
		if t.indexer != nil {
			t.indexer.inodeChanged(key, n)
		}
		if n.gone {
			t.delete(key)
		} else {
			t.save(key, &n.inode)
		}
	}
	if t.count != nil {
		t.save(t.Key(tagCounters), *t.count)
	}
}
