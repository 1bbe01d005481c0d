package controller

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/service/rollout"
)

// Summary is a service as the local replica of the cluster state shows it, without health checks.
type Summary struct {
	Name     string
	VM       bool
	Wanted   int
	Ready    int // replicas that run and have been healthy
	Failures uint64
	// Degraded says that replicas are missing, and that a start or an update in good order does not explain it.
	Degraded bool
}

// Summaries describes all services. It asks no other node.
func (c *Controller) Summaries() (out []Summary) {
	all, _ := c.recorded("") // the leader reports a record that cannot be read
	for _, s := range all {
		sum, waits := Summary{Name: s.Name, VM: s.VM, Failures: s.Failure.Count}, false
		if !s.Removing && !s.Disabled {
			sum.Wanted = int(s.Wanted)
		}
		for _, r := range s.Replicas {
			switch o := s.Observed[r.Job]; {
			case r.Retiring, o.Condition == rollout.Ended:
			case o.Condition == rollout.Waiting:
				waits = true
			case r.Ready:
				sum.Ready++
			}
		}
		sum.Degraded = sum.Ready < sum.Wanted && (waits && s.Current.Proven || s.Crashes > 0 || s.Blocked != "" || s.Current.Failed)
		out = append(out, sum)
	}
	return out
}

// Collectors returns the metrics, which are the same on every storage node.
func (c *Controller) Collectors() []prometheus.Collector {
	each := func(f func(Summary) int) func(func(string, float64)) {
		return func(yield func(string, float64)) {
			for _, s := range c.Summaries() {
				yield(s.Name, float64(f(s)))
			}
		}
	}
	return []prometheus.Collector{
		metric.Gauges("unum_service_replicas_wanted", "Replicas that a service should have.", "service", each(func(s Summary) int { return s.Wanted })),
		metric.Gauges("unum_service_replicas_ready", "Replicas that run and have been healthy.", "service", each(func(s Summary) int { return s.Ready })),
		metric.Counters("unum_service_failures_total", "Replicas that ended, stayed unhealthy or could not start.", "service", each(func(s Summary) int { return int(s.Failures) })),
	}
}
