package replicas

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/server"
)

func errDeleted(v ids.Volume) error {
	return errs.E(errs.NotFound, "read volume", "", "volume %d no longer exists", v)
}

// Record returns a volume's record in the catalog. It always has that of the root volume.
func (rs *Set) Record(v ids.Volume) (_ state.Volume, listed bool) {
	if v == 0 {
		return rs.cfg.Catalog.RootVolume(), true
	}
	return rs.cfg.Catalog.Volume(v)
}

// usable returns the local replica of a volume if it can be read, and otherwise nil.
func (rs *Set) usable(v ids.Volume) *replica {
	if rs.cfg.Role != state.RoleStore {
		return nil
	}
	return rs.current(v)
}

// current returns the local replica of a volume unless it is missing, still empty or about to be erased.
func (rs *Set) current(v ids.Volume) *replica {
	r := rs.replica(v.Group())
	if r == nil {
		return nil
	}
	if x, listed := rs.Record(v); listed && r.member.Load() && x.Placement.Keeps(rs.cfg.Self) {
		return r
	}
	return nil
}

// Holds reports whether this node has a replica of a volume that can be read.
func (rs *Set) Holds(v ids.Volume) bool { return rs.usable(v) != nil }

// Holders lists the nodes that should have a full replica of a volume, best first: this node if it holds one, then the
// live ones. It does no I/O, and is empty for a volume that the catalog lacks.
func (rs *Set) Holders(v ids.Volume) []ids.Node {
	x, listed := rs.Record(v)
	if !listed {
		return nil
	}
	nodes := slices.Concat(x.Placement.Voters, x.Placement.Incoming)
	if x.Placement.Everywhere() {
		nodes = rs.cfg.Catalog.StorageNodes()
	}
	nodes = rs.aliveFirst(slices.DeleteFunc(nodes, func(n ids.Node) bool {
		m, known := rs.cfg.Catalog.Known()[n]
		return n == rs.cfg.Self || known && (m.Role != state.RoleStore || !m.State.Belongs())
	}))
	if rs.Holds(v) {
		return slices.Insert(nodes, 0, rs.cfg.Self)
	}
	return nodes
}

func (rs *Set) aliveFirst(nodes []ids.Node) []ids.Node {
	var alive, others []ids.Node
	for _, n := range nodes {
		if rs.cfg.Alive(n) {
			alive = append(alive, n)
		} else {
			others = append(others, n)
		}
	}
	return append(alive, others...)
}

// whereLimit bounds the question to one holder which node leads.
const whereLimit = time.Second

// Leader returns the presumed leader of a volume, or 0. Without a local replica it asks the holders, and remembers the
// answer until ForgetLeader.
func (rs *Set) Leader(ctx context.Context, v ids.Volume) ids.Node {
	if r := rs.usable(v); r != nil {
		r.Use()
		leader, _ := r.Leader()
		return leader
	}
	if leader := rs.memory.leader(v); leader != 0 && rs.cfg.Alive(leader) {
		return leader
	} else if leader != 0 {
		rs.ForgetLeader(v, leader)
	}
	for _, n := range rs.Holders(v) {
		var r server.WhereReply
		call, cancel := context.WithTimeout(ctx, whereLimit)
		_, err := rs.cfg.RPC.Call(call, n, server.MethodWhere, server.Caller{Group: v.Group()}, nil, &r)
		if cancel(); err == nil && r.Leader != 0 {
			rs.memory.swapLeader(v, 0, r.Leader)
			return r.Leader
		}
	}
	return 0
}

// KnownLeader is Leader without asking another node.
func (rs *Set) KnownLeader(v ids.Volume) ids.Node {
	if r := rs.current(v); r != nil {
		leader, _ := r.Leader()
		return leader
	}
	return rs.memory.leader(v)
}

// ForgetLeader notes that a node has not answered as a volume's leader.
func (rs *Set) ForgetLeader(v ids.Volume, n ids.Node) { rs.memory.swapLeader(v, n, 0) }

// leaderRetry is the pause before a volume's leader or replica is looked for again.
const leaderRetry = 100 * time.Millisecond

// CallLeader calls a volume's leader, following leader changes until ctx ends. The result twice means that an
// earlier attempt may have taken effect.
func (rs *Set) CallLeader(ctx context.Context, v state.Volume, method string, req, resp any) (twice bool, err error) {
	last := error(errs.E(errs.NoQuorum, "", "", "the volume has no leader").WithRemedy("unum status"))
	for ; ctx.Err() == nil; clock.Sleep(ctx, leaderRetry) {
		if rs.cfg.Catalog.Deleted(v.ID) {
			return twice, errDeleted(v.ID)
		}
		leader := rs.Leader(ctx, v.ID)
		if leader == 0 {
			continue
		}
		_, err = rs.cfg.RPC.Call(ctx, leader, method, req, nil, resp)
		switch errs.ClassOf(err) {
		case errs.Unavailable, errs.Timeout, errs.NoQuorum, errs.Busy:
			twice = true
		case errs.NotLeader:
		default:
			return twice, err
		}
		rs.ForgetLeader(v.ID, leader)
		last = err
	}
	return twice, last
}
