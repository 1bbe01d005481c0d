package jobstate

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

func TestTrimSteps(t *testing.T) {
	var steps []Step
	for i, s := range []StepState{StepRunning, StepFailed, StepCompleted, StepCompleted, StepTimeout, StepRunning} {
		steps = append(steps, Step{Number: uint32(i), State: s})
	}
	for _, c := range []struct {
		n       int
		running bool
		want    []uint32
	}{{6, true, []uint32{0, 1, 2, 3, 4, 5}}, {5, true, []uint32{0, 1, 3, 4, 5}}, {3, true, []uint32{0, 4, 5}}, {1, false, []uint32{0, 5}}, {1, true, []uint32{5}}} {
		var got []uint32
		for _, s := range TrimSteps(steps, c.n, c.running) {
			got = append(got, s.Number)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("at most %d, running %v: %v, want %v", c.n, c.running, got, c.want)
		}
	}
}

func TestStoredStepsAreBounded(t *testing.T) {
	step := Step{State: StepRunning, Name: "x" + strings.Repeat("é", MaxStepName), Nodes: make([]ids.Node, MaxStepNodes+1), PID: 7}
	var got Reports
	if err := wire.Unmarshal(wire.MustMarshal(Reports{{ID: 1, Steps: slices.Repeat([]Step{step}, MaxSteps+1)}}), &got); err != nil {
		t.Fatal(err)
	}
	if s := got[0].Steps; len(s) != MaxSteps || len(s[0].Name) != MaxStepName-1 || len(s[0].Nodes) != MaxStepNodes || s[0].PID != 0 {
		t.Errorf("%d steps, the first is %+v", len(s), s[0])
	}
}
