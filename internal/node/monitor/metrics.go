package monitor

import (
	"runtime"
	"runtime/debug"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/member/health"
)

var descCondition = prometheus.NewDesc("unum_health_condition", "1 if a health condition with this code is present, as in unum status.", []string{"code", "severity"}, nil)

// conditionCollector shows for each code whether there is a condition of it.
type conditionCollector struct {
	list func() []health.Condition
}

func (c conditionCollector) Describe(ch chan<- *prometheus.Desc) { ch <- descCondition }

func (c conditionCollector) Collect(ch chan<- prometheus.Metric) {
	holds := map[health.Code]float64{}
	for _, x := range c.list() {
		holds[x.Code] = 1
	}
	for _, k := range health.Kinds() {
		ch <- prometheus.MustNewConstMetric(descCondition, prometheus.GaugeValue, holds[k.Code], string(k.Code), string(k.Severity))
	}
}

// Collectors returns the metrics of the node as a whole.
func (mo *Monitor) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		conditionCollector{mo.Conditions},
		metric.Gauges("unum_build_info", "1, with the program's revision and the Go release it was built with.", "revision", func(yield func(string, float64)) { yield(revision(), 1) }),
		metric.Gauge("unum_node_start_timestamp_seconds", "When this node started, Unix time.", func() float64 { return float64(mo.cfg.Tracker.Started.Unix()) }),
		metric.Gauge("unum_node_certificate_end_timestamp_seconds", "When this node's certificate expires, Unix time.", func() float64 { return float64(mo.cfg.Holder.NotAfter().Unix()) }),
		// Here, and not in package socket: the front end imports that.
		metric.Gauge("unum_control_connections", "Connections on the daemon's socket; each running command holds one.", func() float64 { return float64(mo.cfg.Control.Connections()) }),
		metric.Gauge("unum_node_reserve_bytes", "Disk space reserved for the Raft logs, in bytes.", func() float64 { have, _ := mo.cfg.Ballast.Size(); return float64(have) }),
		metric.Counters("unum_node_knocks_dropped_total", "Requests from other nodes that exceeded the rate limit, by what was dropped: refusals not audited individually, or rejected proposals.", "what", func(yield func(string, float64)) {
			refusals, proposals := mo.cfg.Gate.Dropped()
			yield("refusal", float64(refusals))
			yield("proposal", float64(proposals))
		}),
		metric.Gauge("unum_node_clock_apart_seconds", "The largest recent difference between this node's clock and another node's.", func() float64 {
			most := 0.0
			for _, by := range mo.cfg.Clocks.Offsets() {
				most = max(most, by.Abs().Seconds())
			}
			return most
		}),
	}
}

// revision names the program: what it was built from, and by which Go.
func revision() string {
	rev := "unknown"
	if b, ok := debug.ReadBuildInfo(); ok {
		for _, s := range b.Settings {
			if s.Key == "vcs.revision" && s.Value != "" {
				rev = s.Value
			}
		}
	}
	return rev + " " + runtime.Version()
}
