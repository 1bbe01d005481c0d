package node

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/service/power"
)

// openPower builds power management.
func openPower(s *serverParts) (feature, error) {
	service := power.New(power.Config{
		Machine: power.Machine(s.cfg.Power), Self: s.id, Log: s.log("power"), Clock: s.cfg.Clock, RPC: s.ep, State: s.state,
		Cluster: s.catalog, Peers: s.tracker, Callers: s.callers, Manager: s.job.manager, Home: s.job.home, Drainer: s.job.drainer, Queue: s.job.queue,
		Files: s.fs.tree, Remote: s.fs.remote, Voters: func() []ids.Node { return allVoters(s.replicas) }, Secure: s.job.files.Secure,
		Borrowers: s.job.mount.borrowers,
	})
	s.job.home.SetSleepers(service)
	s.job.queue.SetSleepers(service)
	api.RegisterPowerServer(s.calls, service)
	return feature{parts: []part{{"power", service.Run}}, collectors: service.Collectors()}, nil
}

func allVoters(set *replicas.Set) (voters []ids.Node) {
	for _, some := range set.Voters() {
		voters = append(voters, some...)
	}
	slices.Sort(voters)
	return slices.Compact(voters)
}
