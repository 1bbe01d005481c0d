package controller

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// A container's writable layer passes from each run of a replica to the next, if both have the same node. When a job
// ends, its layer waits in Service.Layers, and then becomes Replica.Inherits of the successor.

// jobReader returns a job's record; class NotFound if the job is forgotten.
type jobReader func(ids.Job) (jobstate.Job, error)

// collectLayers adds to next the layers of the replicas that it no longer has, and forgets those that nobody will get.
func collectLayers(was, next *servicestate.Service, job jobReader) {
	for _, r := range was.Replicas {
		if next.Current.Spec.Image == "" || slices.ContainsFunc(next.Replicas, func(o servicestate.Replica) bool { return o.Job == r.Job }) {
			continue
		}
		if j, err := job(r.Job); err == nil && r.LatestLayer(&j) != (servicestate.Layer{}) {
			l := r.LatestLayer(&j)
			if v := was.VersionOf(&r); v != nil {
				l.Version = v.LayerVersion()
			}
			next.Layers = append(next.Layers, l)
		}
	}
	next.PruneLayers()
}

// awaitsLayer reports whether a new replica should wait for the layer of one that is about to leave the record. It
// waits neither for a silent node, nor during a rolling replacement.
func awaitsLayer(next *servicestate.Service, observed map[ids.Job]rollout.Observation) bool {
	return next.Current.Spec.Image != "" && len(next.Layers) == 0 && slices.ContainsFunc(next.Replicas, func(r servicestate.Replica) bool {
		return r.Retiring && !r.Replace && r.Version == next.Current.Number && observed[r.Job].Condition > rollout.Waiting
	})
}

// Heirs returns the layers that a node keeps. With current, it first waits for the latest cluster state.
func (c *Controller) Heirs(ctx context.Context, node ids.Node, current bool) (container.Heirs, error) {
	if current {
		if err := c.cfg.State.Sync(ctx); err != nil {
			return nil, err
		}
	}
	heirs := container.Heirs{}
	return heirs, c.cfg.State.Snapshot(func(v state.View) error {
		services, err := c.reader.Read(v)
		for i := 0; i < len(services) && err == nil; i++ {
			err = addHeirs(heirs, services[i], node, v.Job)
		}
		return err
	})
}

func addHeirs(heirs container.Heirs, s *servicestate.Service, node ids.Node, job jobReader) error {
	for _, l := range s.Layers {
		heirs[l.Run] = l.Run
	}
	for _, r := range s.Replicas {
		j, err := job(r.Job)
		if errs.Has(err, errs.NotFound) {
			continue
		} else if err != nil {
			return err
		}
		if j.Node == node || j.Node == 0 {
			latest := r.LatestLayer(&j).Run
			heirs[r.EarlierLayer(&j).Run], heirs[latest] = latest, latest
		}
	}
	return nil
}

// layerNode returns the node that has the layer for a waiting replica, or 0 if the replica should not return there.
func (c *Controller) layerNode(s *Status, job ids.Job) ids.Node {
	i := slices.IndexFunc(s.Replicas, func(r servicestate.Replica) bool { return r.Job == job })
	j, err := c.cfg.State.View().Job(job)
	if i < 0 || err != nil || s.Current.Spec.Image == "" || suspectsNode(s.Service, c.cfg.State.View().Job) {
		return 0
	}
	if n := s.Replicas[i].LatestLayer(&j).Node; !c.mustLeave(s, n) {
		return n
	}
	return 0
}

// suspectsNode reports whether a service should give up a layer to try another node, because its starts fail. A program
// that keeps exiting, as it does while its database is down, would only lose its files.
func suspectsNode(s *servicestate.Service, job jobReader) bool {
	if s.Crashes <= rollout.ToleratedCrashes {
		return false
	}
	failed, err := job(s.Failure.Job)
	return err == nil && !observe(s, &servicestate.Replica{Job: failed.ID, Version: s.Failure.Version}, &failed).Exited
}

// crowdingNear is Layout.Crowding for a replica whose layer is on a node. That node wins among equal ranks, and the
// replica's crashes do not count against it.
func crowdingNear(l rollout.Layout, job ids.Job, node ids.Node) map[ids.Node]int {
	l.Service = l.Service.Clone()
	l.Service.Crashes = 0
	ranks := l.Crowding(job)
	for n, rank := range ranks {
		if ranks[n] = 2 * rank; n != node && rank >= 0 {
			ranks[n]++
		}
	}
	return ranks
}
