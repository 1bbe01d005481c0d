package controller

import (
	"maps"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

type jobRecords map[ids.Job]jobstate.Job

func (all jobRecords) read(id ids.Job) (jobstate.Job, error) {
	j, ok := all[id]
	if j.ID = id; !ok {
		return j, errs.E(errs.NotFound, "", "", "no such job")
	}
	return j, nil
}

func containerService(wanted uint32, replicas ...servicestate.Replica) *servicestate.Service {
	return &servicestate.Service{Wanted: wanted, Replicas: replicas, Current: servicestate.Version{Number: 2, Spec: servicestate.Spec{Image: "app"}}}
}

func TestHeirs(t *testing.T) {
	old, first, second, third := container.Run{Job: 6, Incarnation: 1}, container.Run{Job: 7, Incarnation: 1},
		container.Run{Job: 7, Incarnation: 2}, container.Run{Job: 7, Incarnation: 3}
	s := containerService(1, servicestate.Replica{Job: 7, Version: 2, Inherits: servicestate.Layer{Run: old, Node: 1, Version: 2}})
	for name, c := range map[string]struct {
		jobs jobRecords
		want container.Heirs
	}{
		"not placed":      {jobRecords{7: {Incarnation: 1}}, container.Heirs{old: old}},
		"here":            {jobRecords{7: {Incarnation: 1, Node: 1}}, container.Heirs{old: first, first: first}},
		"elsewhere":       {jobRecords{7: {Incarnation: 1, Node: 2}}, nil},
		"lost":            {jobRecords{7: {Incarnation: 2}}, container.Heirs{first: first}},
		"after a reboot":  {jobRecords{7: {Incarnation: 2, Node: 1}}, container.Heirs{first: second, second: second}},
		"after two moves": {jobRecords{7: {Incarnation: 3, Node: 1}}, container.Heirs{second: third, third: third}},
		"forgotten":       {nil, nil},
	} {
		got := container.Heirs{}
		if err := addHeirs(got, s, 1, c.jobs.read); err != nil || !maps.Equal(got, c.want) {
			t.Errorf("%s: %v, %v; want %v", name, got, err, c.want)
		}
	}
}

func TestCollectLayers(t *testing.T) {
	ended, running := servicestate.Replica{Job: 7, Version: 2, Retiring: true}, servicestate.Replica{Job: 8, Version: 2}
	jobs := jobRecords{7: {Incarnation: 3, Node: 1}}
	updated, removed, plain := containerService(1), containerService(1), containerService(1)
	updated.Current.Number, removed.Removing, plain.Current.Spec.Image = 3, true, ""
	for name, c := range map[string]struct {
		next *servicestate.Service
		kept bool
	}{
		"crashed": {containerService(1), true}, "stopped": {containerService(0), true}, "one of two": {containerService(2, running), true},
		"not fenced": {containerService(1, ended), false}, "scaled down": {containerService(1, running), false},
		"updated": {updated, false}, "removed": {removed, false}, "no container": {plain, false},
	} {
		var want servicestate.Layer
		if c.kept {
			want = servicestate.Layer{Run: container.Run{Job: 7, Incarnation: 3}, Node: 1, Version: 2}
		}
		if collectLayers(containerService(1, ended), c.next, jobs.read); c.next.TakeLayer() != want || len(c.next.Layers) > 0 {
			t.Errorf("%s: want the layer %v once", name, want)
		}
	}
	for condition, want := range map[rollout.Condition]bool{rollout.Ended: true, rollout.Unhealthy: true, rollout.Unknown: false} {
		if awaitsLayer(containerService(2, ended, running), map[ids.Job]rollout.Observation{7: {Condition: condition}}) != want {
			t.Errorf("condition %d: want %v", condition, want)
		}
	}
}

func TestReplicaReturnsToItsLayer(t *testing.T) {
	s := containerService(2, servicestate.Replica{Job: 7, Version: 2}, servicestate.Replica{Job: 8, Version: 2})
	s.Crashes, s.Failure.Node = 3, 2
	l := rollout.Layout{Service: s, Nodes: map[ids.Job]ids.Node{8: 1}, Domains: map[ids.Node]string{1: "", 2: "", 3: ""}}
	if r := crowdingNear(l, 7, 2); r[2] < 0 || r[2] >= r[3] || r[3] >= r[1] {
		t.Errorf("after crashes on the layer's node: %v", r)
	}
	if r := crowdingNear(l, 7, 1); r[3] >= r[1] {
		t.Errorf("the layer outweighs the spreading: %v", r)
	}
}

func TestARestartKeepsTheLayerOfARunningContainer(t *testing.T) {
	was := containerService(1, servicestate.Replica{Job: 7, Version: 2, Retiring: true})
	was.Latest, was.Current.Proven = 2, true
	for i, kept := range []bool{true, true, false} { // two applies, and then an update, before the container has ended
		before := was.Current
		if rollout.Restart(was, before); kept {
			was.PassLayers(&before)
		}
		next := was.Clone()
		next.Replicas = nil
		if collectLayers(was, next, jobRecords{7: {Incarnation: 1, Node: 1}}.read); (next.TakeLayer().Run.Job == 7) != kept {
			t.Errorf("after %d restarts: want kept = %v", i+1, kept)
		}
	}
}

func TestOnlyFailedStartsGiveUpALayer(t *testing.T) {
	const exited, notStarted, forgotten = 7, 8, 9
	jobs := jobRecords{exited: {State: jobstate.Exited, Code: 1}, notStarted: {State: jobstate.Exited, Code: 125, Text: "no network"}}
	for _, c := range []struct {
		failed  ids.Job
		crashes uint32
		leaves  bool
	}{{exited, 100, false}, {forgotten, 100, false}, {notStarted, rollout.ToleratedCrashes, false}, {notStarted, rollout.ToleratedCrashes + 1, true}} {
		s := containerService(1)
		if s.Crashes, s.Failure.Job = c.crashes, c.failed; suspectsNode(s, jobs.read) != c.leaves {
			t.Errorf("%+v", c)
		}
	}
}
