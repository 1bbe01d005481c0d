package node

import "github.com/unum-os/unum/internal/job/dispatch"

// openBalancer builds the balancer, after the queue.
func (n *Node) openBalancer() {
	j := &n.job
	j.balancer = dispatch.NewBalancer(dispatch.BalancerConfig{
		Self: n.id, Started: n.tracker.Started, Log: n.cfg.Log, RPC: n.ep, State: n.state, Cluster: n.catalog,
		Loads: n.tracker.Loads(), Manager: n.job.manager, Home: n.job.home, Scheduler: n.job.scheduler,
		Queue: j.queue, Reads: n.fs.disks.Reads(), Leases: &n.fs.contention, Leaving: func() bool { return n.leaver.Underway() },
	})
}
