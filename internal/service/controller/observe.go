package controller

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/service/probe"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// healthLimit bounds the question for the health of a node's replicas.
const healthLimit = time.Second

// Status is a service with what is known about its replicas.
type Status struct {
	*servicestate.Service // shared, so read-only

	Disabled bool // its owner is, or the user that it runs as
	Observed map[ids.Job]rollout.Observation

	provider *Status   // whose network it shares
	sharers  []*Status // that share its network
}

// Observe describes the named service, or with "" all of them, from the local replica and the nodes' health checks.
func (c *Controller) Observe(ctx context.Context, name string) ([]*Status, error) {
	all, err := c.recorded(name)
	c.addHealth(ctx, all)
	return all, err
}

// recorded is Observe without health checks. It reads one revision, so a job without a record has ended.
func (c *Controller) recorded(name string) (all []*Status, err error) {
	err = c.cfg.State.Snapshot(func(v state.View) error {
		services, err := c.reader.Read(v)
		if name != "" {
			services = withNetworkPartners(services, name)
		}
		for _, service := range services {
			s := &Status{Service: service, Observed: map[ids.Job]rollout.Observation{}}
			if s.Disabled, err = v.Disabled(s.Owner, s.Current.UID); err != nil {
				return err
			}
			for _, r := range s.Replicas {
				j, err := v.Job(r.Job)
				if err != nil && !errs.Has(err, errs.NotFound) {
					return err
				}
				s.Observed[r.Job] = observe(s.Service, &r, &j)
			}
			all = append(all, s)
		}
		return err
	})
	linkProviders(all)
	return slices.DeleteFunc(all, func(s *Status) bool { return name != "" && s.Name != name }), err
}

// observe interprets a job's record, which is zero if the job is forgotten.
func observe(s *servicestate.Service, r *servicestate.Replica, j *jobstate.Job) rollout.Observation {
	o := rollout.Observation{Condition: rollout.Ended, Node: j.Node, Restarts: uint64(max(j.Runs(), 1) - 1), Past: j.Past, Start: j.Start, End: j.End}
	switch v := s.VersionOf(r); {
	case j.State == jobstate.Waiting && j.Node != 0 && len(j.Before) > 0:
		o.Condition, o.Why = rollout.Waiting, fmt.Sprintf("it starts once it has certainly stopped on %v", j.Before[len(j.Before)-1])
	case j.State == jobstate.Waiting:
		o.Condition, o.Why = rollout.Waiting, j.Past
	case j.State == jobstate.Running && (s.VM || v != nil && !v.Listens() && v.Spec.Image == ""): // a container may have a health command
		o.Condition = rollout.Healthy
	case j.State == jobstate.Running:
		o.Condition = rollout.Unknown
	case j.State != jobstate.Exited:
		o.Why = "ended"
	case j.Signal != 0:
		o.Why = fmt.Sprintf("was ended by signal %d (%v)", j.Signal, syscall.Signal(j.Signal))
	default:
		o.Why, o.Clean = fmt.Sprintf("exited with code %d", j.Code), j.Code == 0
	}
	ours := j.Code == jobapi.CodeFailed && j.Text != "" // the node has failed, not the program
	o.Exited = j.State == jobstate.Exited && !ours || j.State == jobstate.Killed && j.Code == jobapi.CodeSignal+int(syscall.SIGKILL)
	o.Crashed = j.State == jobstate.Exited && !ours && !o.Clean && !stoppedByUser(j)
	if o.Condition == rollout.Ended && j.Text != "" {
		o.Why += ": " + j.Text
	}
	return o
}

func (c *Controller) addHealth(ctx context.Context, all []*Status) {
	ctx, cancel := context.WithTimeout(ctx, healthLimit)
	defer cancel()
	answers := map[ids.Node]func() (map[ids.Job]probe.Health, error){}
	for _, s := range all {
		for _, o := range s.Observed {
			if o.Condition == rollout.Unknown && answers[o.Node] == nil && c.cfg.Alive(o.Node) {
				answers[o.Node] = sync.OnceValues(func() (map[ids.Job]probe.Health, error) { return c.cfg.Health(ctx, o.Node) })
				go answers[o.Node]()
			}
		}
	}
	for _, s := range all {
		for job, o := range s.Observed {
			if o.Condition != rollout.Unknown {
				continue
			}
			o.Why, o.Silent = fmt.Sprintf("node %v does not answer", o.Node), answers[o.Node] == nil
			if answer := answers[o.Node]; answer != nil {
				if health, err := answer(); health[job].Healthy {
					o.Condition, o.Why = rollout.Healthy, ""
				} else if err == nil {
					o.Condition, o.Why = rollout.Unhealthy, cmp.Or(health[job].Why, "it has not been checked yet")
					o.Starting, o.Failing = health[job].Starting, health[job].Failing
				}
			}
			if o.Condition == rollout.Unknown && c.cfg.Restarting(o.Node) { // that time must not count against a new replica
				o.Starting, o.Why = true, fmt.Sprintf("the daemon of node %v is restarting", o.Node)
			}
			s.Observed[job] = o
		}
	}
}

// Explain adds why replicas have no node, or cannot leave theirs. It may ask other nodes.
func (c *Controller) Explain(ctx context.Context, s *Status) {
	obstacle := sync.OnceValue(func() error { return c.canPlace(ctx, s, c.spare(s)) })
	for _, r := range s.Replicas {
		o := s.Observed[r.Job]
		switch {
		case r.Retiring:
		case o.Condition == rollout.Waiting && o.Node == 0 && obstacle() != nil:
			o.Why = errs.Line(obstacle())
		case o.Condition == rollout.Healthy && c.mustLeave(s, o.Node) && obstacle() != nil:
			o.Why = "it should leave its node: " + errs.Line(obstacle())
		}
		s.Observed[r.Job] = o
	}
}
