package rollout

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// world runs one service in steps of a second. A version's health path says how its replicas behave.
type world struct {
	t       rapid.TB
	s       *servicestate.Service
	planner Planner
	in      Inputs // in.Replicas has every job that is not fenced yet
	starts  []time.Duration
	limit   int // of the user's jobs; 0: none

	mayPause bool // its versions cannot run together
}

func newWorld(t rapid.TB, wanted uint32, behaviour string) *world {
	w := &world{t: t, s: &servicestate.Service{Wanted: wanted}, in: Inputs{Replicas: map[ids.Job]Observation{}}}
	w.update(behaviour)
	return w
}

func (w *world) update(behaviour string) {
	Update(w.s, servicestate.Version{Health: behaviour, HealthTimeout: 10 * time.Second})
}

func (w *world) serving() (n uint32) {
	for _, r := range w.s.Replicas {
		if !r.Retiring && w.in.Replicas[r.Job].Condition == Healthy {
			n++
		}
	}
	return n
}

// decide takes one step, and checks the package's invariants.
func (w *world) decide() {
	floor := w.s.Wanted
	if floor == 1 || floor > 0 && w.s.Blocked != "" {
		floor--
	}
	floor = min(floor, w.serving())
	plan := w.planner.Step(w.s, w.in)
	if w.s = plan.Next; w.serving() < floor && !w.in.Disabled && !w.mayPause {
		w.t.Fatalf("only %d of %d replicas still serve: %+v", w.serving(), floor, w.s)
	}
	for job, o := range w.in.Replicas {
		if o.Condition == Fenced {
			delete(w.in.Replicas, job)
		}
	}
	switch alive := len(w.in.Replicas); {
	case alive != len(w.s.Replicas):
		w.t.Fatalf("the record has %+v, but the jobs are %v", w.s.Replicas, w.in.Replicas)
	case !plan.Start:
	case w.s.Wanted == 1 && alive > 0, w.s.Wanted == 0, w.in.Disabled:
		w.t.Fatalf("a replica starts beside %v: %+v", w.in.Replicas, w.s)
	case w.limit > 0 && alive >= w.limit:
		w.s.Blocked = "limit"
	default:
		w.starts = append(w.starts, w.in.Now)
		job := ids.Job(len(w.starts))
		w.s.Blocked, w.s.Replicas = "", append(w.s.Replicas, servicestate.Replica{Job: job, Version: w.s.Current.Number})
		w.in.Replicas[job] = Observation{Condition: Waiting}
	}
}

// run lets the jobs make progress for some seconds.
func (w *world) run(seconds int) {
	for range seconds {
		w.in.Now += time.Second
		for _, r := range w.s.Replicas {
			o := w.in.Replicas[r.Job]
			switch behaviour := w.s.VersionOf(&r).Health; {
			case r.Retiring:
				o.Condition = max(o.Condition+1, Ended)
			case o.Condition == Ended, behaviour == "unplaceable":
			case o.Condition == Waiting, behaviour == "sick", o.Why == "hangs":
				o.Condition = Unhealthy
			case o.Condition == Healthy && behaviour == "crash":
				o.Condition = Ended
			default:
				o.Condition = Healthy
			}
			w.in.Replicas[r.Job] = o
		}
		w.decide()
	}
}

func (w *world) wantSettled(version uint64) {
	w.t.Helper()
	if w.run(300); !Settled(w.s) || w.serving() != w.s.Wanted || w.s.Current.Number != version || len(w.s.Older) > 0 || w.s.Earlier != nil {
		w.t.Fatalf("not settled at version %d: %+v", version, w.s)
	}
}

func TestAnyHistoryIsSafeAndConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t, rapid.Uint32Range(1, 4).Draw(t, "wanted"), "good")
		w.limit = rapid.SampledFrom([]int{0, 4}).Draw(t, "limit")
		w.wantSettled(1)
		faults := []Observation{{Condition: Ended}, {Condition: Waiting}, {Condition: Unknown}, {Condition: Unhealthy, Why: "hangs"}, {Condition: Unknown, Move: true}}
		t.Repeat(map[string]func(*rapid.T){
			"run":    func(t *rapid.T) { w.run(rapid.IntRange(1, 15).Draw(t, "seconds")) },
			"decide": func(*rapid.T) { w.decide() },
			"elect":  func(*rapid.T) { w.planner = Planner{} },
			"lose":   func(*rapid.T) { w.planner.Step(w.s, w.in) }, // its compare-and-swap
			"update": func(t *rapid.T) {
				w.update(rapid.SampledFrom([]string{"good", "crash", "sick", "unplaceable"}).Draw(t, "version"))
			},
			"rollback": func(*rapid.T) { Rollback(w.s) },
			"scale":    func(t *rapid.T) { w.s.Wanted = rapid.Uint32Range(0, 4).Draw(t, "wanted") },
			"disable":  func(*rapid.T) { w.in.Disabled = true; w.decide(); w.in.Disabled = false },
			"fault": func(t *rapid.T) {
				if len(w.s.Replicas) == 0 {
					return
				}
				// A fault would put off a crash until that version has proven itself.
				if r := rapid.SampledFrom(w.s.Replicas).Draw(t, "replica"); w.in.Replicas[r.Job].Condition < Ended && w.s.VersionOf(&r).Health != "crash" {
					w.in.Replicas[r.Job] = rapid.SampledFrom(faults).Draw(t, "fault")
				}
			},
		})
		w.s.Wanted = max(w.s.Wanted, 1)
		if w.run(300); w.s.Current.Health != "good" {
			t.Fatalf("a bad version was not rolled back: %+v", w.s)
		}
		w.wantSettled(w.s.Current.Number)
		w.update("good")
		w.wantSettled(w.s.Latest)
	})
}

func TestAFailedUpdateLeavesTheOldReplicas(t *testing.T) {
	for _, behaviour := range []string{"crash", "sick", "unplaceable"} {
		w := newWorld(t, 3, "good")
		w.wantSettled(1)
		before := slices.Clone(w.s.Replicas)
		w.update(behaviour)
		if w.wantSettled(1); !slices.Equal(w.s.Replicas, before) || !w.s.Failure.RolledBack || w.s.Failure.Version != 2 {
			t.Errorf("%s: %+v", behaviour, w.s)
		}
	}
}

func TestFailedUpdatesKeepTheRollbackTarget(t *testing.T) {
	w := newWorld(t, 2, "good")
	w.wantSettled(1)
	w.update("good")
	w.wantSettled(2)
	w.update("crash")
	w.wantSettled(2)
	w.update("good") // interrupted by the next
	w.update("sick")
	w.wantSettled(2)
	Rollback(w.s)
	w.wantSettled(1)
}

func TestAnUpdateFailsOnASilentNode(t *testing.T) {
	w := newWorld(t, 2, "good")
	w.wantSettled(1)
	w.update("unplaceable") // keeps its condition
	w.decide()
	w.in.Replicas[3] = Observation{Condition: Unknown}
	w.wantSettled(1)
}

func TestFewReplicasWaitForANode(t *testing.T) {
	w := newWorld(t, 20, "unplaceable")
	if w.run(100); len(w.s.Replicas) != maxUnplaced {
		t.Errorf("%d replicas wait", len(w.s.Replicas))
	}
	w.s.Current.Health = "good"
	w.wantSettled(1)
}

func TestPausesGrow(t *testing.T) {
	w := newWorld(t, 1, "crash")
	w.run(300)
	var gaps []time.Duration
	for i := 3; i < 10; i++ { // earlier pauses pass while the replica is fenced
		gaps = append(gaps, (w.starts[i]-w.starts[i-1])/time.Second-3) // it lives for 3 s
	}
	if !slices.Equal(gaps, []time.Duration{2, 4, 8, 16, 32, 60, 60}) {
		t.Errorf("pauses of %d s", gaps)
	}
	w.s.Current.Health = "good"
	if w.wantSettled(1); w.s.Crashes != 0 || w.s.Current.Failed {
		t.Errorf("the crashes are not forgotten: %+v", w.s)
	}
}

func TestOnlyAGuestMayEndByItself(t *testing.T) {
	for _, vm := range []bool{false, true} {
		w := newWorld(t, 1, "good")
		w.wantSettled(1)
		w.s.VM, w.in.Replicas[1] = vm, Observation{Condition: Ended, Clean: true}
		if w.wantSettled(1); (w.s.Wanted == 0) != vm {
			t.Errorf("%+v", w.s)
		}
	}
}

func TestSpread(t *testing.T) {
	s := &servicestate.Service{Replicas: []servicestate.Replica{{Job: 1}, {Job: 2}}}
	l := Layout{Service: s, Nodes: map[ids.Job]ids.Node{1: 1, 2: 2}, Domains: map[ids.Node]string{1: "a", 2: "a", 3: "b", 4: ""}}
	if r := l.Crowding(2); r[1] <= r[2] || r[2] <= r[3] || r[3] != r[4] {
		t.Errorf("ranks %v", r)
	}
	if job, r := l.MostCrowded(); job == 0 || r[1] >= 0 || r[2] >= 0 || r[3] < 0 {
		t.Errorf("job %d, ranks %v", job, r)
	}
	l.Nodes[2] = 3
	if job, _ := l.MostCrowded(); job != 0 {
		t.Errorf("job %d moves although the replicas are spread", job)
	}
	s.Current = servicestate.Version{HostNetwork: true, Ports: make([]servicestate.Port, 1)}
	if r := l.Crowding(0); r[1] >= 0 || r[2] < 0 {
		t.Errorf("ranks in the host's network %v", r)
	}
}

func TestRestartsAreCountedOnce(t *testing.T) {
	w := newWorld(t, 1, "good")
	w.wantSettled(1)
	w.in.Replicas[1] = Observation{Condition: Waiting, Restarts: 1, Past: "n2 died"}
	w.run(5)
	w.planner = Planner{} // a new leader
	if w.wantSettled(1); w.s.Restarts != (servicestate.Restarts{Count: 1, Why: "n2 died"}) {
		t.Errorf("after a failover: %+v", w.s.Restarts)
	}
	w.in.Replicas[1] = Observation{Condition: Ended, Restarts: 1, Why: "crashed"}
	w.wantSettled(1)
	w.update("good")
	if w.wantSettled(2); w.s.Restarts != (servicestate.Restarts{Count: 2, Why: "a replica crashed"}) {
		t.Errorf("after a crash and an update: %+v", w.s.Restarts)
	}
}
