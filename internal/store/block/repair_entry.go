package block

import (
	"cmp"
	"encoding/binary"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/placement"
)

// repairEntry is a piece that repair has to fetch. The fields that others can change (of, copies, missing, lost,
// damaged, own) are guarded by repairList.mu. The verdict belongs to the goroutine that took the entry from a queue.
type repairEntry struct {
	name    ids.BlockName // the key in the list; see block
	striped bool          // of a striped volume; of is constant then
	verdict verdict       // set by rank, for the repairer
	of      ids.Volume    // the volume that was last known to want it
	order   ref           // its place in a walk, which is the same on all nodes
	due     time.Time
	delays  *backoff.Backoff // nil until an attempt fails
	copies  int              // on other nodes, see assess; 0: not counted
	missing bool
	lost    bool
	damaged bool // found by the scrub
	own     bool // this node needs it for itself, whether it stores or not
}

// entryFor returns an entry of repair's list. In a striped volume its key depends on the volume, because other
// volumes may need other pieces of the same block.
func entryFor(place *placement.Map, r ref, due time.Time) *repairEntry {
	w := &repairEntry{name: r.name, of: r.of, order: r, due: due, own: r.of == claims.Local, striped: place.Striped(r.of)}
	if w.striped {
		w.name = stripedKey(r.of, r.name)
	}
	return w
}

// stripedKey is its own inverse.
func stripedKey(v ids.Volume, name ids.BlockName) ids.BlockName {
	for i := 0; i < len(name); i += 4 {
		binary.BigEndian.PutUint32(name[i:], binary.BigEndian.Uint32(name[i:])^^uint32(v))
	}
	return name
}

// block returns the name of the entry's block.
func (w *repairEntry) block() ids.BlockName {
	if w.striped {
		return stripedKey(w.of, w.name)
	}
	return w.name
}

// dueHeap is a heap by time.
type dueHeap []*repairEntry

func (h dueHeap) Len() int           { return len(h) }
func (h dueHeap) Less(i, j int) bool { return h[i].due.Before(h[j].due) }
func (h dueHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *dueHeap) Push(x any)        { *h = append(*h, x.(*repairEntry)) }
func (h *dueHeap) Pop() any {
	old := *h
	w := old[len(old)-1]
	old[len(old)-1] = nil
	*h = old[:len(old)-1]
	return w
}

// readyHeap is a heap by copies, then by time. A change of layout comes last, in the same order on all nodes.
type readyHeap struct{ dueHeap }

func (h readyHeap) Less(i, j int) bool {
	switch a, b := h.dueHeap[i], h.dueHeap[j]; {
	case a.verdict.reshapes != b.verdict.reshapes:
		return b.verdict.reshapes
	case a.copies != b.copies:
		return a.copies < b.copies
	case a.verdict.reshapes:
		return cmp.Or(cmp.Compare(a.order.of, b.order.of), claims.Compare(a.order.name, b.order.name)) < 0
	}
	return h.dueHeap.Less(i, j)
}
