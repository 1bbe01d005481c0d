package agent

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
)

func TestDrainWaitsForAllocations(t *testing.T) {
	r := newRig(t)
	gangs := []jobstate.Job{{ID: 41, Node: 1, State: jobstate.Running, Spec: jobstate.Spec{Name: "gang", Restart: true}}}
	var said []string
	d := home.Drain{Node: 2, Timeout: time.Nanosecond, Say: func(line string) { said = append(said, line) },
		Allocations: func() ([]jobstate.Job, error) { return gangs, nil },
		Release: func(_ context.Context, job ids.Job) error {
			gangs = slices.DeleteFunc(gangs, func(j jobstate.Job) bool { return j.ID == job })
			return nil
		}}
	if left, err := r.home.Drain(r.ctx(), d); err != nil || !slices.Equal(left, []ids.Job{41}) || !strings.Contains(said[0], "allocation on n2") {
		t.Fatalf("left %v, %v: %q", left, err, said)
	}
	d.Kill = true
	if left, err := r.home.Drain(r.ctx(), d); err != nil || len(left)+len(gangs) > 0 {
		t.Errorf("left %v, %v: %q", left, err, said)
	}
}

func TestDrainedNodeAdmitsSteps(t *testing.T) {
	m := &Manager{cfg: ManagerConfig{Self: 2, Drained: func() bool { return true },
		Allocated: func(job ids.Job, uid uint32, n ids.Node) bool { return job == 41 && uid == 7 && n == 2 }}}
	if m.refuseIfDrained(&proto.Launch{UID: 7, Allocation: 41}) != nil || m.refuseIfDrained(&proto.Launch{UID: 8, Allocation: 41}) == nil || m.refuseIfDrained(&proto.Launch{UID: 7}) == nil {
		t.Error("only the owner's steps may start")
	}
}
