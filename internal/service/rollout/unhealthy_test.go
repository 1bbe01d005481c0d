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
