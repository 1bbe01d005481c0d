package power

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/sched/policy"
	rules "github.com/unum-os/unum/internal/sched/power"
)

// controller is the state of one period of leadership.
type controller struct {
	*Service
	planner    rules.Planner
	signalling sync.Map // the nodes for which signalUntilAwake runs
	wg         *sync.WaitGroup
}

func (s *Service) beginTerm(workers *sync.WaitGroup) leader.Round {
	c := &controller{Service: s, wg: workers}
	return func(ctx context.Context) (leader.Pace, error) {
		began := time.Now()
		err := c.round(ctx)
		return leader.Pace{Rest: max(roundEvery, time.Since(began))}, err // a long queue thus takes at most half a processor
	}
}

func (c *controller) round(ctx context.Context) error {
	rs, err := read(c.cfg.State.View())
	if err != nil || !rs.settings.Auto && len(rs.nodes) == 0 {
		c.planner = rules.Planner{}
		return err
	}
	in, err := c.inputs(ctx, rs, rs.settings.Auto)
	if err != nil {
		return err
	}
	for _, d := range c.planner.Plan(in) {
		r := rs.of(d.Node)
		if d.Failed {
			r.Failure, d.Reason = d.Reason, "it "+d.Reason
		}
		if d.Phase != r.Phase {
			if failed := c.enter(ctx, r, d.Phase, d.Reason, ""); failed != nil {
				err = errors.Join(err, failed)
				continue
			}
		}
		if d.Phase != rules.Waking {
			continue
		}
		if _, busy := c.signalling.LoadOrStore(r.node, true); !busy {
			c.wg.Go(func() {
				defer c.signalling.Delete(r.node)
				c.signalUntilAwake(ctx, r)
			})
		}
	}
	for n, r := range rs.nodes {
		if m, known := c.cfg.Cluster.Known()[n]; known && !m.State.Belongs() {
			err = errors.Join(err, nodeStore.Delete(ctx, c.propose, "", r.stored()))
		}
	}
	return err
}

// inputs collects the inputs of the rules; the waiting jobs only on request.
func (s *Service) inputs(ctx context.Context, rs *records, jobs bool) (in *rules.Inputs, err error) {
	in = &rules.Inputs{Settings: rs.settings, Now: clock.Awake().Sub(0), Obstacle: func(n ids.Node) string { return s.askObstacle(ctx, n) }}
	voters := s.cfg.Voters()
	in.LacksVoter = len(voters) == 2 || slices.ContainsFunc(voters, func(n ids.Node) bool { return !s.cfg.Peers.Alive(n) })
	if in.Nodes, err = s.nodes(rs); err != nil || !jobs {
		return in, err
	}
	if in.Queue, err = s.cfg.Queue.Needs(); err != nil {
		return nil, err
	}
	var needy []jobstate.Job
	err = s.cfg.State.Snapshot(func(v state.View) (err error) { needy, err = needNodes(v, in.Nodes); return err })
	for _, j := range needy {
		if d, err := s.cfg.Home.RestartDemand(&j); err == nil { // otherwise no node could start it
			in.Unplaced = append(in.Unplaced, rules.Job{ID: j.ID, Demand: d})
		}
	}
	return in, err
}

// needNodes returns the restartable jobs outside the queue that have no node, or a dead one. The latter stay recorded
// as running until an awake node can take them.
func needNodes(v state.View, nodes []rules.Node) ([]jobstate.Job, error) {
	jobs, err := v.Waiting()
	jobs = slices.DeleteFunc(jobs, func(j jobstate.Job) bool { return j.Node != 0 })
	dead := map[ids.Node]bool{}
	for _, n := range nodes {
		if !n.Alive && n.Phase != rules.Asleep {
			dead[n.ID] = true
		}
	}
	if err != nil || len(dead) == 0 {
		return jobs, err
	}
	err = v.Restartable(func(id uint64, launch []byte) {
		if j, err := v.Job(ids.Job(id)); err == nil && j.State == jobstate.Running && dead[j.Node] {
			j.Spec.Again = slices.Clone(launch)
			jobs = append(jobs, j)
		}
	})
	return jobs, err
}

// nodes describes the members that can run jobs.
func (s *Service) nodes(rs *records) (nodes []rules.Node, err error) {
	capacities, err := s.cfg.State.View().Capacities()
	voters := s.cfg.Voters()
	for _, m := range s.cfg.Cluster.Members() {
		if m.Role != state.RoleStore {
			continue
		}
		n := rules.Node{ID: m.ID, Record: rs.of(m.ID).Record, Alive: s.cfg.Peers.Alive(m.ID), Stores: m.Keeps(), Votes: slices.Contains(voters, m.ID),
			Withdrawn: m.State != state.Active || slices.Contains(s.cfg.Cluster.DrainedNodes(), m.ID), Labels: m.Labels}
		if l, ok := s.cfg.Peers.Load(m.ID); ok {
			n.Measured, n.Reclaimed, n.Processor = !l.Stale(), l.Reclaimed, l.Runs()
			n.CPUs, n.UsedCPUs, n.Memory, n.UsedMemory = l.CPUs, l.Used*l.CPUs, l.MemTotal, l.MemUsed
		} else if i := slices.IndexFunc(capacities, func(c queuestate.Capacity) bool { return c.Node == m.ID }); i >= 0 {
			n.Processor, n.Memory = cmp.Or(capacities[i].Processor, policy.Untold), uint64(capacities[i].Amount.Memory)
		}
		nodes = append(nodes, n)
	}
	return nodes, err
}

func (s *Service) askObstacle(ctx context.Context, n ids.Node) (why string) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	if _, err := s.cfg.RPC.Call(ctx, n, methodObstacle, nil, nil, &why); err != nil {
		return "it does not answer: " + errs.Line(err)
	}
	return why
}
