package rollout

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestResumeRestoresTheReplicas(t *testing.T) {
	for want, resume := range map[uint32]*uint32{0: new(uint32(0)), 1: nil, 3: new(uint32(3))} {
		s := &servicestate.Service{Resume: resume}
		if started := Resume(s); s.Wanted != want || started != (want > 0) || Resume(s) {
			t.Errorf("want %d replicas: %v, %+v", want, started, s)
		}
	}
}

func TestARestartKeepsServingUntilTheDependenciesAreMet(t *testing.T) {
	w := newWorld(t, 2, "good")
	w.wantSettled(1)
	w.s.Current.DependsOn = []servicestate.Dependency{{Service: "missing"}}
	ReplaceAll(w.s, true)
	if w.run(100); len(w.starts) != 2 || w.serving() != 2 {
		t.Fatalf("%d starts: %+v", len(w.starts), w.s)
	}
	w.s.Current.DependsOn = nil
	if w.wantSettled(1); len(w.starts) != 4 {
		t.Errorf("%d starts", len(w.starts))
	}
}

func TestTheFirstFailureOfASeriesIsKept(t *testing.T) {
	w := newWorld(t, 1, "crash")
	for w.s.Failure.Count < 9 {
		for job, o := range w.in.Replicas {
			o.Node = 1
			w.in.Replicas[job] = o
		}
		w.run(1)
	}
	if f := w.s.FailedRuns; f.First != 1 || f.Omitted != 3 || !slices.Equal(f.Latest, []ids.Job{5, 6, 7, 8, 9}) {
		t.Errorf("%+v", f)
	}
}

func TestAnAbandonedOneOffIsRemoved(t *testing.T) {
	for behaviour, removed := range map[string]bool{"good": false, "crash": true, "unplaceable": true} {
		w := newWorld(t, 1, behaviour)
		w.s.OneOff, w.mayPause = "web", true
		if w.run(20); w.s.Removing {
			t.Errorf("%s: its caller had no time to read the outcome", behaviour)
		}
		if w.run(700); w.s.Removing != removed {
			t.Errorf("%s: %+v", behaviour, w.s)
		}
	}
}
