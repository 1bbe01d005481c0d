package segment

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
)

// Counter is a store, or several.
type Counter interface {
	Stats() Stats
	Free() (int64, error)
}

// Collectors returns the metrics of s.
func Collectors(s Counter) []prometheus.Collector {
	of := func(f func(Stats) float64) func() float64 { return func() float64 { return f(s.Stats()) } }
	return []prometheus.Collector{
		metric.Gauge("unum_segment_blocks", "Blocks in the store.", of(func(t Stats) float64 { return float64(t.Blocks) })),
		metric.Gauge("unum_segment_used_bytes", "Bytes of all blocks in the store.", of(func(t Stats) float64 { return float64(t.Bytes) })),
		metric.Gauge("unum_segment_disk_bytes", "Bytes of all segments on disk.", of(func(t Stats) float64 { return float64(t.Disk) })),
		metric.Gauge("unum_segment_live_bytes", "Segment bytes used by live blocks; cleaning frees the rest.", of(func(t Stats) float64 { return float64(t.Live) })),
		metric.CounterFunc("unum_segment_moved_bytes_total", "Bytes copied to clean segments.", of(func(t Stats) float64 { return float64(t.Moved) })),
		metric.Gauge("unum_segment_free_bytes", "Bytes that may still be stored before the reserve is touched.", func() float64 {
			n, err := s.Free()
			if err != nil {
				return 0 // what cannot be asked cannot be written to
			}
			return float64(n)
		}),
		metric.Gauge("unum_segment_files", "Number of the newest segment.", of(func(t Stats) float64 { return float64(t.Segments) })),
		metric.Gauge("unum_segment_recovery_seconds", "Time taken to recover the store's index at startup.", of(func(t Stats) float64 { return t.Recovery.Seconds() })),
		metric.CounterFunc("unum_segment_puts_total", "Blocks written.", of(func(t Stats) float64 { return float64(t.Puts) })),
		metric.CounterFunc("unum_segment_syncs_total", "Segment syncs; one sync covers all waiting blocks.", of(func(t Stats) float64 { return float64(t.Syncs) })),
		metric.CounterFunc("unum_segment_damaged_total", "Damaged locations found.", of(func(t Stats) float64 { return float64(t.Damaged) })),
	}
}
