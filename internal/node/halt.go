package node

import (
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/node/halt"
)

// openHalter builds the part for orderly shutdowns. A client has none, so the cluster cannot stop its daemon.
func (n *Node) openHalter() {
	if n.file.Role == state.RoleClient {
		return
	}
	n.halter = halt.New(halt.Config{
		Self: n.id, Log: n.part("halt"), RPC: n.ep, State: n.state, Catalog: n.catalog, Alive: n.tracker.Alive, Exit: func() { n.end(nil) },
		Manager: n.job.manager, Session: func() clock.Instant { return n.fs.tree.Until() }, Flush: n.flush,
		Disconnect: func(job ids.Job) { n.svc.proxy.Disconnect(job) },
	})
}

// StopReplicas gives this node's services and virtual machines their grace period. The caller then ends Run.
func (n *Node) StopReplicas() {
	if n.halter != nil {
		n.halter.StopNode()
	}
}

// Halted reports whether Run has ended because the whole cluster was stopped.
func (n *Node) Halted() bool { return n.halter != nil && n.halter.Halted() }
