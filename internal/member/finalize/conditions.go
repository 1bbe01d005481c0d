package finalize

import (
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
)

// answerLife is how long a node's answer may appear in the health condition.
const answerLife = 10 * time.Second

// answers keeps what unum status has just learned of the nodes, because a health check must not ask them itself.
type answers struct {
	mu     sync.Mutex
	byNode map[ids.Node]answer
}

func (as *answers) put(id ids.Node, a answer) {
	as.mu.Lock()
	defer as.mu.Unlock()
	if as.byNode == nil {
		as.byNode = map[ids.Node]answer{}
	}
	as.byNode[id] = a
}

func (as *answers) recent() map[ids.Node]answer {
	as.mu.Lock()
	defer as.mu.Unlock()
	maps.DeleteFunc(as.byNode, func(_ ids.Node, a answer) bool { return time.Since(a.at) > answerLife })
	return maps.Clone(as.byNode)
}

// RecordReport lets the health condition name a node that is old, or absent if r is nil.
func (f *Finalizer) RecordReport(id ids.Node, r *members.Report) { f.answers.put(id, answerOf(r)) }

// ReportHealth reports a cluster version that is too old, and on a server node an unfinished upgrade.
func (f *Finalizer) ReportHealth(r health.Report) {
	if text, remedy := f.describeUnsupported(); text != "" {
		r.AddWithRemedy(health.ClusterTooOld, "cluster", remedy, "%s", text)
	}
	if v := f.cfg.Catalog.Version(); f.cfg.Role != state.RoleStore || v < clusterversion.Oldest || v >= clusterversion.Newest {
		return
	}
	switch s := f.statusFrom(f.answers.recent()); {
	case s.Finalizing:
		r.AddWithRemedy(health.UpgradeUnfinished, "cluster", remedyWaiting, "%s", s.progress())
	case len(s.Blockers) > 0:
		r.Add(health.UpgradeUnfinished, "cluster", "the upgrade from %v to %v is unfinished: %s", s.Version, clusterversion.Newest, describe(s.Blockers))
	default:
		r.Add(health.UpgradeUnfinished, "cluster", "the upgrade from %v to %v is not finalized", s.Version, clusterversion.Newest)
	}
}

// Collectors returns the metric of the cluster's version.
func (f *Finalizer) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Gauge("unum_cluster_version", "The cluster's version: 3 stands for release 0.5, and 4 for 0.6.", func() float64 { return float64(f.cfg.Catalog.Version()) }),
	}
}
