package rollout

import (
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// pastTimeout is more seconds than two replicas need to reach an application's health timeout, one after the other.
const pastTimeout = int(3 * servicestate.AppHealthTimeout / time.Second)

// withComposeDefaults makes the current version that of a Compose file without x-unum.health_timeout.
func (w *world) withComposeDefaults() *world {
	w.s.Current.App.Name, w.s.Current.HealthTimeout = "shop", servicestate.AppHealthTimeout
	return w
}

func (w *world) wantUnhealthy(version uint64, starts int) {
	w.t.Helper()
	if w.run(pastTimeout); !StaysUnhealthy(w.s) || w.s.Current.Number != version || len(w.starts) != starts || w.s.Failure.Count > 0 {
		w.t.Fatalf("want version %d to stay unhealthy after %d starts, but replicas started at %v: %+v", version, starts, w.starts, w.s)
	}
}

func TestAnApplicationKeepsItsUnhealthyReplicas(t *testing.T) {
	for _, wanted := range []int{1, 2} {
		w := newWorld(t, uint32(wanted), "sick").withComposeDefaults()
		w.wantUnhealthy(1, wanted)
		w.update("sick")
		w.withComposeDefaults().wantUnhealthy(2, 2*wanted)

		w.s.Current.Health = "good"
		if w.wantSettled(2); HasUnhealthy(w.s) {
			t.Errorf("after the recovery: %+v", w.s.Replicas)
		}
		w.s.Current.Health = "sick"
		w.wantUnhealthy(2, 2*wanted)
	}
}

func TestAHealthCommandsVerdictEndsTheStart(t *testing.T) {
	w := newWorld(t, 1, "sick").withComposeDefaults()
	w.run(1)
	w.in.Replicas[1] = Observation{Condition: Unhealthy, Starting: true}
	if w.run(pastTimeout); HasUnhealthy(w.s) {
		t.Error("unhealthy within the start period")
	}
	w.in.Replicas[1] = Observation{Condition: Unhealthy, Failing: true}
	if w.run(int(failingAfter/time.Second) + 1); !StaysUnhealthy(w.s) {
		t.Errorf("after the verdict: %+v", w.s)
	}
}

func TestHealthyReplicasAreNotGivenUpForUnhealthyOnes(t *testing.T) {
	w := newWorld(t, 2, "good").withComposeDefaults()
	w.wantSettled(1)
	before := slices.Clone(w.s.Replicas)
	w.update("sick")
	w.withComposeDefaults().run(pastTimeout)
	if w.wantSettled(1); !slices.Equal(w.s.Replicas, before) {
		t.Errorf("the replicas %v have become %v", before, w.s.Replicas)
	}
}

func TestAChosenHealthTimeoutReplacesAnApplicationsReplica(t *testing.T) {
	w := newWorld(t, 1, "sick")
	w.s.Current.App.Name = "shop"
	if w.run(60); len(w.starts) < 2 {
		t.Errorf("replicas started at %v", w.starts)
	}
}

func TestOnlyARequiredHealthConditionWaitsForAnUnhealthyDependency(t *testing.T) {
	for d, updated := range map[servicestate.Dependency]bool{
		{Service: "db"}: true,
		{Service: "db", Condition: servicestate.Healthy, Optional: true}: true,
		{Service: "db", Condition: servicestate.Healthy}:                 false,
	} {
		c := runningChain(t)
		c.db.update("sick")
		c.db.withComposeDefaults()
		c.web.update("good")
		c.web.s.Current.DependsOn = []servicestate.Dependency{d}
		if c.run(pastTimeout); c.web.s.Current.Number != 2 || Settled(c.web.s) != updated || c.web.serving() != 1 {
			t.Errorf("%+v: %+v", d, c.web.s)
		}
		c.db.s.Current.Health = "good"
		if c.run(60); !Settled(c.web.s) {
			t.Errorf("%+v, after the recovery: %+v", d, c.web.s)
		}
	}
}

func TestAMissedObservationGivesUpNoHealthyReplica(t *testing.T) {
	w := newWorld(t, 2, "good").withComposeDefaults()
	w.wantSettled(1)
	w.update("sick")
	w.withComposeDefaults().run(1)
	w.in.Replicas[3] = Observation{Condition: Unhealthy, Failing: true}
	w.run(60)
	w.in.Replicas[1], w.in.Replicas[2] = Observation{}, Observation{}
	w.decide()
	if w.run(pastTimeout); w.s.Current.Number != 1 || len(w.starts) != 3 {
		t.Errorf("replicas started at %v: %+v", w.starts, w.s)
	}
}

func TestOnlyADrainTakesAnUnhealthySuccessorAtLast(t *testing.T) {
	for _, drain := range []bool{false, true} {
		w := newWorld(t, 2, "good").withComposeDefaults()
		w.wantSettled(1)
		w.mayPause = drain
		w.in.Replicas[1] = Observation{Condition: Healthy, Unwanted: drain}
		ReplaceAll(w.s)
		run := func(seconds int) {
			for range seconds {
				w.run(1)
				for job, o := range w.in.Replicas {
					if job > 2 {
						o.Why, o.Failing = "hangs", true
						w.in.Replicas[job] = o
					}
				}
			}
		}
		if run(300); w.serving() != 2 {
			t.Errorf("drain %v, at first: %+v", drain, w.s)
		}
		if run(pastTimeout); int(w.serving()) != 2-bit(drain) || w.in.Replicas[2].Condition != Healthy {
			t.Errorf("drain %v, at last: %+v", drain, w.s)
		}
	}
}

// sickChain is a running chain whose database has since become unhealthy, and is kept.
func sickChain(t *testing.T) chain {
	c := runningChain(t)
	c.db.withComposeDefaults().s.Current.Health = "sick"
	c.run(60)
	return c
}

func TestAKeptUnhealthyDependencyDelaysNoSuccessor(t *testing.T) {
	c := sickChain(t)
	ReplaceAll(c.web.s)
	if c.run(5); len(c.web.starts) != 2 {
		t.Errorf("the server awaits %q", c.web.s.Awaits)
	}
}

func TestAWaitingUpdateGivesWayToTheOldVersion(t *testing.T) {
	for _, d := range []servicestate.Dependency{{Service: "db", Condition: servicestate.Healthy}, {Service: "migrate", Condition: servicestate.Completed}} {
		for _, old := range []Observation{{Condition: Ended, Exited: true}, {Condition: Healthy, Move: true, Unwanted: true}} {
			c := sickChain(t)
			Resume(c.migrate.s)
			c.web.update("good")
			c.web.s.Current.DependsOn = []servicestate.Dependency{d}
			if c.run(100); c.web.s.Current.Number != 2 {
				t.Fatalf("the update does not wait for %s: %+v", d.Service, c.web.s)
			}
			c.web.in.Replicas[1] = old
			if c.run(100); c.web.s.Current.Number != 1 || len(c.web.starts) != 2 || c.web.serving() != 1 {
				t.Errorf("waiting for %s, after %+v: %+v", d.Service, old, c.web.s)
			}
		}
	}
}
