package offlineapi

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/fs/offline"
)

// Collectors returns the metrics of the current Tree. They are zero while there is none.
func Collectors(tree func() *offline.Tree) []prometheus.Collector {
	status := func() []offline.Status {
		if t := tree(); t != nil {
			return t.Status()
		}
		return nil
	}
	sum := func(of func(offline.Status) int64) func() float64 {
		return func() (total float64) {
			for _, v := range status() {
				total += float64(of(v))
			}
			return total
		}
	}
	states := func(yield func(string, float64)) {
		count := map[offline.State]float64{offline.Connected: 0, offline.Offline: 0, offline.Weak: 0, offline.Reintegrating: 0, offline.Blocked: 0}
		for _, v := range status() {
			count[v.State]++
		}
		for state, n := range count {
			yield(string(state), n)
		}
	}
	return []prometheus.Collector{
		metric.Gauges("unum_offline_volumes", "Volumes that allow offline work, on a client node.", "state", states),
		metric.Gauge("unum_offline_pending_changes", "Changes on a client node that wait to be sent.", sum(func(v offline.Status) int64 { return int64(v.Changes) })),
		metric.Gauge("unum_offline_pending_bytes", "Content on a client node that waits to be sent.", sum(func(v offline.Status) int64 { return v.Bytes })),
		metric.Gauge("unum_offline_conflicts", "Unresolved conflicts on a client node.", sum(func(v offline.Status) int64 { return int64(v.Conflicts) })),
	}
}
