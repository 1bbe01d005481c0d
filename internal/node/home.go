package node

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/sched/policy"
)

// openHome builds the part that starts this node's users' jobs.
func (n *Node) openHome(shelf *checkpoint.Store) {
	cfg, f, j := n.cfg, &n.fs, &n.job
	j.home = agent.NewHome(agent.HomeConfig{Self: n.id, RPC: n.ep, Registry: j.registry, Log: n.part("home"), Place: j.scheduler.Place,
		Resolve: n.catalog.ByName, Members: n.tracker.Running, Host: n.catalog.Hostname, Explain: dispatch.Explain, Shelf: shelf, Sockets: f.sockets,
		Here: j.manager, Outages: j.judge, Clock: cfg.Clock, People: jobPeople{f.people}, Admit: j.registry.Admit, Patience: n.catalog.Patience, Degraded: n.lacksLoads,
		Crowding: func(service string, job ids.Job) map[ids.Node]int { return n.svc.controller.Crowding(service, job) },
		KeepRoom: func(ctx context.Context, job ids.Job, to ids.Node) (func(error), error) {
			return j.queue.KeepRoom(ctx, job, to)
		},
		NoRoom:   func(ctx context.Context, job ids.Job) []ids.Node { return j.queue.NoRoom(ctx, job) },
		RunsJobs: func(p ids.Node) bool { return p == n.id || n.catalog.Known()[p].Role == state.RoleStore }})
	j.judge.Home = j.home
	j.home.Register(n.ctl)
}

// lacksLoads reports whether the scheduler knows no load of a node that should take jobs.
func (n *Node) lacksLoads() bool {
	loads := n.tracker.Loads().Snapshot(clock.Now())
	return slices.ContainsFunc(n.catalog.Members(), func(m state.Member) bool {
		return m.Role == state.RoleStore && m.State == state.Active && !n.catalog.Resting(m.ID) && !n.catalog.Drained(m.ID) &&
			!slices.ContainsFunc(loads, func(l policy.Load) bool { return l.Node == m.ID })
	})
}
