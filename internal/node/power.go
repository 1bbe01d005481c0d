package node

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/power"
)

// openPower builds power management, after openJobs.
func (n *Node) openPower(*cleanup) error {
	f, j := &n.fs, &n.job
	n.svc.power = power.New(power.Config{
		Machine: power.Machine(n.cfg.Power), Self: n.id, Log: n.part("power"), Clock: n.cfg.Clock, RPC: n.ep, State: n.state,
		Cluster: n.catalog, Peers: n.tracker, Callers: n.callers, Manager: j.manager, Home: j.home, Drainer: j.drainer, Queue: j.queue,
		Files: f.tree, Remote: f.remote, Voters: n.allVoters, Secure: jobFiles{f.tree, f}.Secure,
	})
	j.home.SetSleepers(n.svc.power)
	j.queue.SetSleepers(n.svc.power)
	api.RegisterPowerServer(n.calls, n.svc.power)
	return nil
}

func (n *Node) allVoters() (voters []ids.Node) {
	for _, some := range n.replicas.Voters() {
		voters = append(voters, some...)
	}
	slices.Sort(voters)
	return slices.Compact(voters)
}
