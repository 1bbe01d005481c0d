package queueserver

import (
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/sched/queue"
)

// nodes returns the condition of each member that runs jobs.
func (s *Server) nodes() map[ids.Node]queue.Node {
	nodes := map[ids.Node]queue.Node{}
	for _, m := range s.cfg.Cluster.Members() {
		if m.Role != state.RoleStore {
			continue
		}
		n := queue.Node{Status: queue.Drained, Labels: m.Labels, Asleep: s.sleepers != nil && s.sleepers.Resting(m.ID)}
		if s.cfg.Down(m.ID) {
			n.Status = queue.Down
		} else if s.cfg.Scheduler.Reclaimed(m.ID) {
			n.Status = queue.Reclaimed
		}
		nodes[m.ID] = n
	}
	for _, l := range s.cfg.Scheduler.Candidates(clock.Now()) {
		if n, ok := nodes[l.Node]; ok {
			n.Status, n.Load = queue.Up, l
			nodes[l.Node] = n
		}
	}
	return nodes
}
