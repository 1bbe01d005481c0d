package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/outage"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/queue"
)

// openOutages builds the part that gives up the jobs of unresponsive nodes. The home needs it, so openHome sets Home.
func (n *Node) openOutages() {
	j := &n.job
	j.judge = &outage.Judge{Log: n.part("outage"), Clock: n.cfg.Clock, State: n.state, Watcher: outage.NewWatcher(watchedCluster{n}),
		Registry: j.registry, Known: n.catalog.Known, Alive: n.tracker.Alive, Fence: n.replicas.FenceJob,
		Queue: func() (*queue.Inputs, error) { return j.queue.Inputs() }}
}

// runsReplicas reports whether a node is alive and, as far as this one knows, has not frozen its jobs.
func (n *Node) runsReplicas(p ids.Node) bool {
	return n.tracker.Alive(p) && !n.job.judge.Lapsed(p) && (p != n.id || n.fs.tree.Until() != 0)
}

// watchedCluster implements outage.Cluster.
type watchedCluster struct{ n *Node }

func (c watchedCluster) Patience() time.Duration { return c.n.catalog.Patience() }

const (
	// manyNodes is the size of a cluster beyond which only its leader suspects a node at once. Each probe may need a new
	// connection, and a handshake with every other node would keep a slow node from recovering.
	manyNodes = 16
	// overlookedFor is how long the others then overlook that gossip has declared a node dead.
	overlookedFor = 10 * time.Second
)

// Nodes looks at sessions only on the leader, to keep idle nodes cheap.
func (c watchedCluster) Nodes() map[ids.Node]bool {
	leads := c.n.state.Group().IsLeader()
	var present map[ids.Node]bool
	if leads {
		present = c.n.replicas.Present() // without an answer, all are probed
	}
	nodes := c.n.catalog.StorageNodes()
	well := make(map[ids.Node]bool, len(nodes))
	for _, id := range nodes {
		alive := c.n.tracker.Alive(id)
		if !alive && !leads && len(nodes) > manyNodes {
			ago, never := c.n.tracker.Silence(id)
			alive = !never && ago < overlookedFor
		}
		well[id] = alive && (present[id] || !leads)
	}
	return well
}

// electionLimit is how long the cluster state may lack a leader before that counts as a loss of quorum.
const electionLimit = 5 * time.Second

func (c watchedCluster) Majority() bool {
	s, alive := c.n.state.Group().Status(), 0
	for _, v := range s.Voters {
		if c.n.tracker.Alive(v) {
			alive++
		}
	}
	return alive > len(s.Voters)/2 && c.n.replicas.LeaderlessFor(s.Group) < electionLimit
}

// Probe relies on gossip if this node cannot become the leader of a large cluster. A node suspects all others after
// a stall of its own, so an overload would otherwise connect every node to every other.
func (c watchedCluster) Probe(ctx context.Context, p ids.Node) (err error) {
	if len(c.n.catalog.StorageNodes()) <= manyNodes || slices.Contains(c.n.state.Group().Status().Voters, c.n.id) {
		_, err = c.n.ep.Call(ctx, p, proto.MethodPresent, nil, nil, nil)
	} else if !c.n.tracker.Alive(p) {
		err = errs.Unavailable.Err()
	}
	if f, failing := c.n.ep.Failing(p); err != nil && failing {
		return errors.Join(err, f.Err)
	}
	return err
}
