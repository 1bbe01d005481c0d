package access

import (
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/member/health"
)

// ReportHealth names the clients that this node has lately refused as too old.
func (gt *Gate) ReportHealth(report health.Report) {
	rs := &gt.releases
	rs.mu.Lock()
	releases := maps.Clone(rs.byNode)
	rs.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(releases)) {
		if r := releases[id]; r.tooOld && time.Since(r.asked) < askReleaseEvery {
			report.Add(health.ClientTooOld, id.String(), "%s is refused, because it runs a release before %v", gt.cfg.Catalog.Name(id), clusterversion.Oldest)
		}
	}
}
