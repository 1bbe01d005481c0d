package client

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
)

// counts is what a client counts.
type counts struct {
	hits, misses, lost   atomic.Uint64
	flushes, othersBytes prometheus.Histogram
}

func newCounts() *counts {
	return &counts{
		flushes: metric.Durations("unum_venus_ship_seconds", "Time to flush pending changes to durable storage; empty flushes are not counted."),
		othersBytes: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "unum_fsync_others_bytes",
			Help:    "Bytes of other files that an fsync or a synchronous write waited for. The buckets range from 0 to 64 MiB.",
			Buckets: []float64{0, 64 << 10, 256 << 10, 1 << 20, 2 << 20, 4 << 20, 8 << 20, 16 << 20, 64 << 20}}),
	}
}

// Collectors returns what the clients count, all volumes together.
func (t *Tree) Collectors() []prometheus.Collector {
	sum := func(f func(c *Client) int64) func() float64 {
		return func() (n float64) {
			for _, c := range t.clients() {
				n += float64(f(c))
			}
			return n
		}
	}
	return []prometheus.Collector{
		metric.Gauge("unum_venus_dirty_bytes", "Bytes written on this node and not yet flushed.", sum(func(c *Client) int64 { return c.backlog.bytes.Load() })),
		metric.Gauge("unum_venus_inodes", "Inodes in the cache.", sum(func(c *Client) int64 { return int64(c.inodes.size()) })),
		metric.Gauge("unum_venus_session", "1 if the client has a session with the root volume's leader.", func() float64 {
			if t.Ready() {
				return 1
			}
			return 0
		}),
		metric.Gauge("unum_venus_volumes", "Volumes in use on this node, each with a session with its leader.", sum(func(c *Client) int64 {
			if c.sess.Ready() {
				return 1
			}
			return 0
		})),
		t.count.flushes,
		t.count.othersBytes,
		metric.Counter("unum_venus_cache_hits_total", "Inode and name accesses served under a lease that this node already held.", &t.count.hits),
		metric.Counter("unum_venus_cache_misses_total", "Inode and name accesses that needed a request to the leader.", &t.count.misses),
		metric.Counter("unum_venus_sessions_lost_total", "Sessions lost, or kept only for jobs; the lost changes are saved.", &t.count.lost),
	}
}
