package diskcache

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
)

type counters struct{ hits, misses, evicted, skipped, errors atomic.Uint64 }

// Collectors returns the cache's metrics.
func (c *Cache) Collectors() []prometheus.Collector {
	n := &c.count
	return []prometheus.Collector{
		metric.Gauge("unum_diskcache_bytes", "Disk space of cached blocks.", func() float64 { return float64(c.Size()) }),
		metric.Counter("unum_diskcache_errors_total", "Damaged files and failed disk operations in the disk cache.", &n.errors),
		metric.Counter("unum_diskcache_evicted_total", "Blocks deleted from the disk cache to make room.", &n.evicted),
		metric.Counter("unum_diskcache_hits_total", "Blocks read from the disk cache.", &n.hits),
		metric.Gauge("unum_diskcache_limit_bytes", "The setting cache-size.", func() float64 { return float64(c.Limit()) }),
		metric.Counter("unum_diskcache_misses_total", "Blocks that were not in the disk cache.", &n.misses),
		metric.Gauge("unum_diskcache_reserved_bytes", "Part of the limit that files of session and offline volumes occupy.", func() float64 { return float64(c.Reserved()) }),
		metric.Counter("unum_diskcache_skipped_total", "Blocks not cached because the disk was slow, full or failing.", &n.skipped),
	}
}
