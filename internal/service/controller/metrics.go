package controller

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/service/rollout"
)

// Summary is a service as the local replica of the cluster state shows it, without health checks.
type Summary struct {
	Name   string
	VM     bool
	Wanted int
	Ready  int // replicas that run and have been healthy
	// Unhealthy counts the replicas that run, but whose health check keeps failing. They are not Ready.
	Unhealthy int
	// Degraded says that replicas are missing or unhealthy, and that a start or an update in good order does not explain it.
	Degraded bool
}

// Summaries describes all services. It asks no other node.
func (c *Controller) Summaries() (out []Summary) {
	all, _ := c.recorded("") // the leader reports a record that cannot be read
	for _, s := range all {
		sum, waits := Summary{Name: s.Name, VM: s.VM}, false
		if !s.Removing && !s.Disabled && s.OneOff == "" {
			if sum.Wanted = s.Needed(); s.Current.Run.Failed {
				sum.Wanted = int(s.Wanted)
			}
		}
		for _, r := range s.Replicas {
			switch o := s.Observed[r.Job]; {
			case r.Retiring, o.Condition == rollout.Ended:
			case o.Condition == rollout.Waiting:
				waits = true
			case r.Unhealthy:
				sum.Unhealthy++
			case r.Ready:
				sum.Ready++
			}
		}
		sum.Degraded = sum.Ready < sum.Wanted && (sum.Unhealthy > 0 || waits && s.Current.Proven || s.Crashes > 0 || s.Blocked != "" || s.Current.Failed)
		out = append(out, sum)
	}
	return out
}

// Collectors returns the metrics, which are the same on every storage node.
func (c *Controller) Collectors() []prometheus.Collector {
	total := func(of func(Summary) int) func() float64 {
		return func() (sum float64) {
			for _, s := range c.Summaries() {
				sum += float64(of(s))
			}
			return sum
		}
	}
	return []prometheus.Collector{
		metric.Gauge("unum_service_replicas_wanted", "Replicas that the cluster should have.", total(func(s Summary) int { return s.Wanted })),
		metric.Gauge("unum_service_replicas_ready", "Replicas in the cluster that run and have been healthy.", total(func(s Summary) int { return s.Ready })),
		metric.Gauge("unum_service_degraded", "Services and virtual machines that lack replicas.", func() float64 {
			return float64(len(slices.DeleteFunc(c.Summaries(), func(s Summary) bool { return !s.Degraded })))
		}),
	}
}
