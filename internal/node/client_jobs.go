package node

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/relay"
)

// openRelayServer lets a storage node be the home of clients' jobs.
func (n *Node) openRelayServer() {
	n.job.relay = relay.NewServer(relay.ServerConfig{
		State: n.state, People: jobPeople{n.fs.people}, Home: n.job.home, Control: n.ctl, Refuse: n.gate.Refuse,
		Verify: n.gate.Verify, Revoked: n.keys().Check,
	})
	n.ep.HandleStream(jobstate.RelayService, n.job.relay.Serve)
}

// openRelayClient makes a client node pass its users' job requests to a storage node.
func (n *Node) openRelayClient() {
	relay.NewClient(relay.ClientConfig{
		Self: n.id, Dial: n.ep.Dial, Homes: n.homes, Login: n.callers.Principal, BeforeJob: n.beforeJob,
		Patience: n.catalog.Patience, IsMember: func(p ids.Node) bool { return slices.Contains(n.catalog.StorageNodes(), p) },
	}).Register(n.ctl, n.calls)
}

// beforeJob sends a client's changes to the cluster, because a job may need them after the client has gone.
func (n *Node) beforeJob(ctx context.Context) error {
	if t := n.offlineTree(); t != nil {
		if err := t.Sync(ctx); err != nil {
			return err
		}
	}
	return n.fs.user.Settle(ctx)
}

// homes lists the storage nodes to which a client is connected. Attached jobs need their home, so nodes that
// may soon go away come last. Different clients start at different nodes.
func (n *Node) homes() []ids.Node {
	var steady, others []ids.Node
	for _, p := range n.catalog.StorageNodes() {
		switch m, _ := n.catalog.Lookup(p); {
		case !n.ep.Connected(p):
		case m.State == state.Active && !m.Guest() && !n.catalog.Drained(p):
			steady = append(steady, p)
		default:
			others = append(others, p)
		}
	}
	first := int(n.id) % max(len(steady), 1)
	return slices.Concat(steady[first:], steady[:first], others)
}
