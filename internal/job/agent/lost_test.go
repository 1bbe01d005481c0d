package agent

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

func TestNodeSilentSparesTasks(t *testing.T) {
	r := newRig(t)
	task := jobstate.Job{ID: 90, Incarnation: 1, Node: 7, State: jobstate.Running, Spec: jobstate.Spec{Detached: true}}
	other := task
	task.Local.Queued, other.ID = true, 91
	r.reg.Put(task)
	r.reg.Put(other)
	if err := r.mgrs[1].NodeSilent(t.Context(), 7); err != nil {
		t.Fatal(err)
	}
	if j := r.wait(91); j.State != jobstate.Lost {
		t.Errorf("the job of unum run: %+v", j)
	}
	if j, err := r.reg.Get(t.Context(), 90); err != nil || j.State != jobstate.Running {
		t.Errorf("the task: %+v, %v", j, err)
	}
	if err := r.mgrs[1].NodeDead(t.Context(), 7); err != nil {
		t.Fatal(err)
	}
	if j := r.wait(90); j.State != jobstate.Lost {
		t.Errorf("the task after the grace period: %+v", j)
	}
}

func TestNodeSilentSparesANodeThatAnswers(t *testing.T) {
	r := newRig(t)
	later := time.Now().Add(time.Hour).UnixNano() // so that node 2 does not take it for a job of its previous daemon
	r.reg.Put(jobstate.Job{ID: 90, Incarnation: 1, Node: 2, State: jobstate.Running, Start: later, Spec: jobstate.Spec{Detached: true}})
	if err := r.mgrs[1].NodeSilent(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	if j, err := r.reg.Get(t.Context(), 90); err != nil || j.State != jobstate.Running {
		t.Errorf("%+v, %v", j, err)
	}
}
