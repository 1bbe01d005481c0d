package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// keysRead returns the metrics that show whether the cost of work follows what has changed.
func (n *Node) keysRead() []prometheus.Collector {
	return []prometheus.Collector{
		metric.CounterFunc("unum_group_keys_read_total", "Keys read of the volumes' metadata and the cluster state.", func() float64 { return float64(kv.KeysRead()) }),
		metric.CounterFunc("unum_block_claims_read_total", "Keys read of the records of which volumes need this node's blocks.", func() float64 { return float64(n.fs.claims.Reads()) }),
	}
}
