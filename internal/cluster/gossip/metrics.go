package gossip

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
)

// DeadFor returns how long a node has been dead, or 0 if it is alive or has not been since this one started.
func (m *Members) DeadFor(n ids.Node) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if at, ok := m.gone[n]; ok {
		return max(clock.Now().Sub(at), 1)
	}
	return 0
}

// Collectors returns what membership counts.
func (m *Members) Collectors() []prometheus.Collector {
	locked := func(f func() int) func() float64 {
		return func() float64 {
			m.mu.Lock()
			defer m.mu.Unlock()
			return float64(f())
		}
	}
	return []prometheus.Collector{
		metric.Gauge("unum_member_alive", "Nodes believed alive, this one included.", locked(func() int { return len(m.alive) })),
		metric.Gauge("unum_member_dead", "Nodes that were seen alive since this node started and are now considered dead.", locked(func() int { return len(m.gone) })),
		metric.Counter("unum_member_deaths_total", "Times that another node was found dead.", &m.deaths),
		metric.Counter("unum_member_returns_total", "Times that another node became alive, including its first appearance.", &m.returns),
		metric.Counter("unum_member_suspicions_total", "Times that another node did not answer this node's direct or indirect pings.", &m.suspicions),
	}
}
