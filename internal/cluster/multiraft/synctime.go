package multiraft

import (
	"slices"
	"sync/atomic"
	"time"
)

// syncHistory counts the synced writes of the log, and keeps the durations of the last ones.
type syncHistory struct {
	count atomic.Uint64
	last  [31]atomic.Int64
}

func (s *syncHistory) add(d time.Duration) {
	s.last[s.count.Add(1)%uint64(len(s.last))].Store(int64(d))
}

// Syncs counts the synced writes of the log since New. While the count stands still, the host makes no new promise.
func (h *Host) Syncs() uint64 { return h.syncs.count.Load() }

// SyncTime returns the median duration of the log's last synced writes.
func (h *Host) SyncTime() time.Duration {
	var last [len(h.syncs.last)]time.Duration
	for i := range last {
		last[i] = time.Duration(h.syncs.last[i].Load())
	}
	slices.Sort(last[:])
	return last[len(last)/2]
}
