package node

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// ClusterClock returns the node's estimate of the cluster's time of day, for clock.UseCluster.
func (n *Node) ClusterClock() *clock.Corrected { return n.clocks.Cluster() }

// followClusterTime maintains that estimate.
func (n *Node) followClusterTime(ctx context.Context) error {
	if n.file.Role == state.RoleClient {
		return n.clocks.FollowServers(ctx)
	}
	return n.clocks.FollowVoters(ctx, func() []ids.Node { return n.state.Group().Status().Voters })
}
