package replicas

import (
	"cmp"
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Contradiction returns an error if this node or another has found that the cluster may have two histories. The node must
// then destroy no data. It is nil on a client node.
func (rs *Set) Contradiction() error {
	if rs.host == nil {
		return nil
	}
	return cmp.Or(rs.host.Contradiction(), rs.cfg.Dispute())
}

// Frozen is multiraft.Host.Frozen. Client nodes do not call it.
func (rs *Set) Frozen() bool { return rs.host.Frozen() }

// Syncs is multiraft.Host.Syncs. Client nodes do not call it.
func (rs *Set) Syncs() uint64 { return rs.host.Syncs() }

// MatchLeaders returns nil if the local replicas of the cluster state and of a volume share their leaders' histories,
// and no replica is contradicted. Only then may the node destroy data on the word of that volume's leader. A node
// without a replica of the volume has nothing to compare.
func (rs *Set) MatchLeaders(ctx context.Context, v ids.Volume) error {
	if err := rs.Contradiction(); err != nil {
		return err
	}
	// A leaving node may have lost its place in the cluster state's group without hearing of it.
	if rs.cfg.Catalog.Known()[rs.cfg.Self].State != state.Leaving {
		if err := rs.replica(ids.RecordGroup).MatchLeader(ctx); err != nil {
			return err
		}
	}
	if r := rs.replica(v.Group()); r != nil {
		return r.MatchLeader(ctx)
	}
	if rs.host.Stores(v.Group()) {
		return errs.E(errs.Busy, "", "", "the replica of volume %d is not open yet", v)
	}
	return nil
}
