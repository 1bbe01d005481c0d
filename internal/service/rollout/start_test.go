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

func TestARestartWaitsForAMigrationButNeverStaysDown(t *testing.T) {
	for name, end := range map[string]func(chain){
		"completes": func(c chain) { c.migrate.exit(true); c.run(5) },
		"fails":     func(c chain) { c.migrate.exit(false); c.run(5) },
		"hangs":     func(c chain) { c.run(60) },
	} {
		c := runningChain(t)
		ReplaceAll(c.db.s)
		Resume(c.migrate.s)
		ReplaceAll(c.web.s)
		if c.run(30); len(c.migrate.starts) != 2 || len(c.web.starts) != 1 {
			t.Fatalf("the migration started at %v, and the server at %v", c.migrate.starts, c.web.starts)
		}
		if end(c); len(c.web.starts) != 2 {
			t.Errorf("after a migration that %s, the server awaits %q", name, c.web.s.Awaits)
		}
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
