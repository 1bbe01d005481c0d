package controller

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/service/rollout"
)

const (
	// moveEvery is how often another node is sought for replicas that must leave theirs.
	moveEvery = 2 * time.Second
	// spreadEvery is how long a service must be settled before a replica is replaced to spread them better.
	spreadEvery = 10 * time.Second
	// placeLimit bounds the search for a node that could take a replica.
	placeLimit = 3 * time.Second
)

func (c *Controller) layout(s *Status) rollout.Layout {
	l := rollout.Layout{Service: s.Service, Nodes: map[ids.Job]ids.Node{}, Domains: map[ids.Node]string{}, Only: s.onlyNodes()}
	for job, o := range s.Observed {
		if o.Condition < rollout.Ended {
			l.Nodes[job] = o.Node
		}
	}
	for _, m := range c.cfg.Cluster.Members() {
		if m.Role == state.RoleStore {
			l.Domains[m.ID] = m.Labels["failure-domain"]
		}
	}
	return l
}

// Crowding implements home.Config.Crowding.
func (c *Controller) Crowding(service string, job ids.Job) map[ids.Node]int {
	all, _ := c.recorded("") // Run reports a record that cannot be read
	i := slices.IndexFunc(all, func(s *Status) bool { return s.Name == service })
	if i < 0 {
		return nil
	}
	l := c.layout(all[i])
	l.Partners = partnerNodes(all[i], all)
	if node := c.layerNode(all[i], job); node != 0 {
		return crowdingNear(l, job, node)
	}
	return l.Crowding(job)
}

// spare ranks the nodes for one more replica.
func (c *Controller) spare(s *Status) map[ids.Node]int { return c.layout(s).Crowding(0) }

// canPlace returns why no node could take a replica of the current version, or nil.
func (c *Controller) canPlace(ctx context.Context, s *Status, crowding map[ids.Node]int) error {
	ctx, cancel := context.WithTimeout(ctx, placeLimit)
	defer cancel()
	l, err := Launch(&s.Current)
	if err == nil {
		_, _, err = c.cfg.Home.Choose(ctx, home.Candidate{Launch: *l, Home: s.Current.Home, Crowding: crowding})
	}
	return err
}

// mustLeave reports whether the replicas on a node are to be replaced. A virtual machine migrates instead, and
// a one-off container cannot be repeated.
func (c *Controller) mustLeave(s *Status, n ids.Node) bool {
	pin := s.sharersPin()
	return !s.VM && s.OneOff == "" && n != 0 && (pin != 0 && n != pin || c.cfg.Cluster.Drained(n) || n != s.Current.Home && c.cfg.Scheduler.Reclaimed(n))
}

// planMoves sets Observation.Unwanted and Move. It first makes sure that a node could take the successor, because some
// services stop the old replica first.
func (l *term) planMoves(ctx context.Context, s *Status, t *tracked) {
	var moving []ids.Job
	for _, r := range s.Replicas {
		if o := s.Observed[r.Job]; !r.Retiring && l.mustLeave(s, o.Node) {
			o.Unwanted = true
			if s.Observed[r.Job] = o; !r.Replace {
				moving = append(moving, r.Job)
			}
		}
	}
	var crowding map[ids.Node]int
	switch now := clock.Now(); {
	case len(moving) > 0 && now >= t.nextMove:
		crowding, t.nextMove = l.spare(s), now.Add(moveEvery)
	case len(moving) > 0, t.nextSpread == 0, s.Wanted < 2, s.Crashes > 1, !rollout.Settled(s.Service):
		t.nextSpread = now.Add(spreadEvery)
	case now >= t.nextSpread:
		job, better := l.layout(s).MostCrowded()
		moving, crowding, t.nextSpread = []ids.Job{job}, better, now.Add(spreadEvery)
	}
	if crowding == nil || l.canPlace(ctx, s, crowding) != nil {
		return
	}
	for _, job := range moving {
		o := s.Observed[job]
		o.Move = true
		s.Observed[job] = o
	}
}
