package shares

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
)

// Collectors returns the metrics of the shares.
func (s *Service) Collectors() []prometheus.Collector {
	byProtocol := func(value func(*port) float64) func(func(string, float64)) {
		return func(yield func(string, float64)) {
			for _, p := range s.ports {
				yield(p.label(), value(p))
			}
		}
	}
	return []prometheus.Collector{
		metric.Gauges("unum_share_served", "Shares that this node serves, including those at floating addresses that it holds.", "protocol",
			byProtocol(func(p *port) (n float64) {
				for _, e := range s.table.Load().entries {
					if served, _ := p.status(e.Address); served && p.usedBy(&e.Export) {
						n++
					}
				}
				return n
			})),
		metric.Gauges("unum_share_connections", "Open connections from clients of shares.", "protocol",
			byProtocol(func(p *port) float64 { return float64(p.connections()) })),
		metric.Counters("unum_share_connections_refused_total", "Connections that exceeded a limit, or went to an address without a share.", "protocol",
			byProtocol(func(p *port) float64 { return float64(p.refused.Load()) })),
	}
}
