package client

import (
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// storeWithin is how long a block should take to be stored. It is well below the limit of a call to a storage node.
	storeWithin = 2 * time.Second
	// firstWindow is the window of a daemon that has not measured its link yet.
	firstWindow = 2
	// measuredFrom is the size from which a block's time says something about the link.
	measuredFrom = ids.MaxBlock / 4
)

// storeWindow is how many blocks the node's link and the disks carry within storeWithin. More would time out and be sent again,
// and keep other users' syncs waiting. The zero value is nodeBlocksAtOnce.
type storeWindow struct {
	narrowed atomic.Int64 // by how many blocks
}

func (w *storeWindow) size() int64 { return nodeBlocksAtOnce - w.narrowed.Load() }

func (w *storeWindow) set(blocks int64) {
	w.narrowed.Store(nodeBlocksAtOnce - min(max(blocks, 1), nodeBlocksAtOnce))
}

// record adapts the window to a block that was in flight with so many, itself included. It grows by one at a time.
func (w *storeWindow) record(bytes int, inFlight int64, took time.Duration) {
	carried := int64(float64(inFlight) * float64(bytes) / ids.MaxBlock * storeWithin.Seconds() / max(took, time.Microsecond).Seconds())
	switch size := w.size(); {
	case bytes < measuredFrom:
	case took > storeWithin:
		w.set(min(carried, size))
	case carried > size:
		w.set(size + 1)
	}
}
