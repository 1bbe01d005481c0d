package client

import "sync/atomic"

// cacheTotals sums what the clients of all volumes hold, because the limits of the cache apply to the node.
type cacheTotals struct {
	inodes, names, contents, extents, kept atomic.Int64 // as of each client's last sweep
	dirty                                  atomic.Int64
	storing                                atomic.Int64 // blocks, by flushes

	window  storeWindow
	bulk    bulkCache
	syncers recentSyncs
	order   volumeOrder
	refused refusedPages
}

// share is one client's part of a total.
type share struct {
	own   atomic.Int64
	total *atomic.Int64
}

// Load returns the client's part.
func (s *share) Load() int64 { return s.own.Load() }

// Add changes the client's part.
func (s *share) Add(n int64) {
	s.own.Add(n)
	s.total.Add(n)
}

// set replaces the client's part, and returns the total.
func (s *share) set(n int) int { return int(s.total.Add(int64(n) - s.own.Swap(int64(n)))) }
