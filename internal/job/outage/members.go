package outage

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/restarts"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/replicas"
)

// Members implements Cluster with what a server node knows of the others.
type Members struct {
	Self     ids.Node
	RPC      *rpc.Endpoint
	State    *stateclient.Client
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Tracker  *members.Tracker
	Restarts *restarts.Board
}

// Planned implements Cluster.
func (c Members) Planned(n ids.Node) bool { return c.Restarts.Expected(n) }

// Patience implements Cluster.
func (c Members) Patience() time.Duration { return c.Catalog.Patience() }

const (
	// manyNodes is the size of a cluster beyond which only its leader suspects a node at once. Each probe may need a new
	// connection, and a handshake with every other node would keep a slow node from recovering.
	manyNodes = 16
	// overlookedFor is how long the others then overlook that gossip has declared a node dead.
	overlookedFor = 10 * time.Second
)

// Nodes looks at sessions only on the leader, to keep idle nodes cheap.
func (c Members) Nodes() map[ids.Node]bool {
	leads := c.State.Group().IsLeader()
	var present map[ids.Node]bool
	if leads {
		present = c.Replicas.Present() // without an answer, all are probed
	}
	nodes := c.Catalog.StorageNodes()
	well := make(map[ids.Node]bool, len(nodes))
	for _, id := range nodes {
		alive := c.Tracker.Alive(id)
		if !alive && !leads && len(nodes) > manyNodes {
			ago, never := c.Tracker.Silence(id)
			alive = !never && ago < overlookedFor
		}
		well[id] = alive && (present[id] || !leads)
	}
	return well
}

// electionLimit is how long the cluster state may lack a leader before that counts as a loss of quorum.
const electionLimit = 5 * time.Second

// Majority implements Cluster.
func (c Members) Majority() bool {
	s, alive := c.State.Group().Status(), 0
	for _, v := range s.Voters {
		if c.Tracker.Alive(v) {
			alive++
		}
	}
	return alive > len(s.Voters)/2 && c.Replicas.LeaderlessFor(s.Group) < electionLimit
}

// Probe relies on gossip if this node cannot become the leader of a large cluster. A node suspects all others after
// a stall of its own, so an overload would otherwise connect every node to every other.
func (c Members) Probe(ctx context.Context, p ids.Node) (err error) {
	if len(c.Catalog.StorageNodes()) <= manyNodes || slices.Contains(c.State.Group().Status().Voters, c.Self) {
		_, err = c.RPC.Call(ctx, p, proto.MethodPresent, nil, nil, nil)
	} else if !c.Tracker.Alive(p) {
		err = errs.Unavailable.Err()
	}
	if f, failing := c.RPC.Failing(p); err != nil && failing {
		return errors.Join(err, f.Err)
	}
	return err
}
