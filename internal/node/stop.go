package node

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// StopReplicas gives this node's services and virtual machines their grace period. The caller then ends Run.
func (n *Node) StopReplicas() {
	if n.halter != nil {
		n.halter.StopNode()
	}
}

// Halted reports whether Run has ended because the whole cluster was stopped.
func (n *Node) Halted() bool { return n.halter != nil && n.halter.Halted() }

// ShutDown drains this node until its daemon runs again. The caller then ends Run.
func (n *Node) ShutDown(ctx context.Context, reason string) error {
	if n.job.drainer == nil {
		return nil
	}
	return n.job.drainer.ShutDown(ctx, reason)
}

// KillJobs kills the jobs that run on this node, except for replicas, and records why.
func (n *Node) KillJobs(why string) {
	if n.job.manager != nil {
		n.job.manager.RefuseJobs()
		n.job.manager.KillJobs(why)
	}
}

// KeepClientCommands has a client node leave its attached commands to the next daemon.
func (n *Node) KeepClientCommands() {
	if n.client.relay != nil {
		n.client.relay.ExpectRestart()
	}
}

// HandOver prepares the cluster for this node's absence, and flushes all changes, including those in memory mappings.
// If it succeeds, the process may exit as if killed, and the next daemon takes over the mount, the jobs and any later changes.
func (n *Node) HandOver() error { return n.handOver(false) }

// HandOverForRestart is HandOver when the next daemon is certain to start. With patience, it leaves the changes
// that cannot be flushed now to that daemon.
func (n *Node) HandOverForRestart() error { return n.handOver(n.catalog.Patience() > 0) }

// handOverForRoll is HandOverForRestart for a roll, which can be repeated later. It refuses to end a command in a container.
func (n *Node) handOverForRoll() error {
	if n.provided.services != nil {
		if err := n.provided.services.CheckRestart(); err != nil {
			return err
		}
	}
	return n.HandOverForRestart()
}

// unlessJobsEnd wraps a hand-over for callers that leave the daemon running if it fails. It refuses one that would end a moved job.
func (n *Node) unlessJobsEnd(handOver func() error) func() error {
	return func() error {
		if err := n.mount.checkRestart(); err != nil {
			return err
		}
		return handOver()
	}
}

func (n *Node) handOver(unflushed bool) error {
	if n.client.user == nil && !n.mount.mounted.Load() || n.leaver.Committed() {
		return errs.E(errs.NotSupported, "hand over", n.cfg.Mount, "there is nothing that the next daemon could take over")
	}
	if err := n.upgrades.CheckSuccessor(); err != nil {
		return err
	}
	if n.client.user != nil {
		return n.client.user.HandOver(handOverLimit, unflushed)
	}
	n.restart.run(n)
	return n.mount.handOver(unflushed)
}

// HandOverConnections follows a successful HandOver. It passes the listeners and the connections of services to the next
// daemon. The process must then exit.
func (n *Node) HandOverConnections() {
	if n.provided.proxy == nil {
		return
	}
	defer n.mount.pauseEvents() // the pause that HandOver began may have run out meanwhile
	if lost := n.provided.proxy.HandOver(); lost > 0 {
		n.cfg.Log.Warn("some connections to services cannot be kept for the next daemon", "connections", lost)
	}
	n.restart.run(n) // renews a preparation that the wait for a slow node has outlasted
	if err := n.sockets.PassOn(n.cfg.Socket, max(fusefs.KeepFor, n.catalog.Patience())); err != nil {
		n.cfg.Log.Warn("the connections to services are reset", "err", err)
	}
}
