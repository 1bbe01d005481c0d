package rollout

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// lost is a replica whose node has failed.
var lost = Observation{Condition: Waiting, Restarts: 1}

// clearedAfter fails the server over while the database's replica stays as db says. It returns how long the server waits.
func (c chain) clearedAfter(db Observation) time.Duration {
	w, job := c.web, c.web.s.Replicas[0].Job
	w.in.Replicas[job], c.db.in.Replicas[c.db.s.Replicas[0].Job] = lost, db
	w.in.Peers = map[string]Peer{"db": {c.db.s, c.db.in.Replicas}, "migrate": {c.migrate.s, c.migrate.in.Replicas}}
	for began := w.in.Now; w.in.Now-began < time.Hour; w.in.Now += time.Second {
		plan := w.planner.Step(w.s, w.in)
		if w.s = plan.Next; plan.Cleared[job] == lost.Restarts {
			return w.in.Now - began
		} else if !strings.HasPrefix(w.s.Awaits, "its dependency db") {
			w.t.Fatalf("the server awaits %q", w.s.Awaits)
		}
	}
	return time.Hour
}

func TestHowLongAFailoverWaitsForDependencies(t *testing.T) {
	const healthTimeout = 10 * time.Minute
	starting := Observation{Condition: Unhealthy, Starting: true, Restarts: 1}
	for name, test := range map[string]struct {
		db      Observation
		prepare func(chain)
		want    time.Duration
	}{
		"healthy":         {Observation{Condition: Healthy}, nil, 0},
		"starting":        {starting, nil, healthTimeout},
		"without a node":  {lost, nil, orderLimit},
		"silent":          {Observation{Silent: true}, nil, orderLimit},
		"broken check":    {Observation{Condition: Unhealthy}, nil, orderLimit},
		"need only start": {starting, func(c chain) { c.migrate.s.Current.DependsOn[0].Condition = servicestate.Started }, 0},
		"stopped":         {lost, func(c chain) { c.db.s.Wanted = 0 }, 0},
		"keeps crashing":  {starting, func(c chain) { c.db.s.Crashes = ToleratedCrashes + 1 }, 0},
		"another user's":  {lost, func(c chain) { c.db.s.Owner = 7 }, 0},
		"cycle":           {lost, func(c chain) { c.db.s.Current.DependsOn = []servicestate.Dependency{{Service: "migrate"}} }, orderLimit},
	} {
		t.Run(name, func(t *testing.T) {
			c := runningChain(t)
			if c.web.s.Current.HealthTimeout = healthTimeout; test.prepare != nil {
				test.prepare(c)
			}
			if waited := c.clearedAfter(test.db); waited != test.want {
				t.Errorf("the server waited for %v; want %v", waited, test.want)
			}
		})
	}
}

func TestADrainKeepsTheOrderAndRepeatsNoMigration(t *testing.T) {
	c := runningChain(t)
	c.db.s.Current.Health, c.db.s.Current.HealthTimeout = "sick", time.Hour
	for _, w := range []*world{c.db, c.web} {
		w.in.Replicas[1] = Observation{Condition: Healthy, Move: true}
	}
	if c.run(30); len(c.db.starts) != 2 || len(c.web.starts) != 1 || len(c.web.s.Replicas) != 0 {
		t.Fatalf("the database started at %v, and the server at %v", c.db.starts, c.web.starts)
	}
	c.db.s.Current.Health = "good"
	if c.run(3); len(c.web.starts) != 2 {
		t.Fatalf("the server awaits %q", c.web.s.Awaits)
	}
	c.wantStarts(1, 2)
}

func TestARestartPolicyWaitsForNoDependency(t *testing.T) {
	c := runningChain(t)
	c.db.s.Current.Health = "sick"
	c.web.exit(false)
	if c.run(4); len(c.web.starts) != 2 {
		t.Errorf("the server awaits %q", c.web.s.Awaits)
	}
}

func TestAPeersMoveExcusesExitsForAWhile(t *testing.T) {
	for name, begin := range map[string]func(*servicestate.Replica, map[ids.Job]Observation){
		"failover": func(_ *servicestate.Replica, o map[ids.Job]Observation) { o[99] = lost },
		"drain":    func(r *servicestate.Replica, _ map[ids.Job]Observation) { r.Replace, r.Retiring = true, true },
	} {
		t.Run(name, func(t *testing.T) {
			w := newShop(t)
			begin(&w.db.Service.Replicas[0], w.db.Replicas)
			w.run(1)
			w.db.Service.Replicas[0], w.db.Replicas[99] = servicestate.Replica{Job: 99}, Observation{Condition: Healthy, Node: 3}
			for starts := 2; starts <= 3; starts++ { // the database does not listen yet
				w.crash(time.Second, 0)
				w.wantStartsAfter(10, starts)
			}
			if why := w.s.Restarts.Why; w.s.Failure.Count != 0 || !strings.Contains(why, "during a failover or move of db") {
				t.Errorf("the cause is %q: %+v", why, w.s)
			}
			w.run(int(resetWindow / time.Second))
			w.crash(time.Minute, 0)
			w.wantStartsAfter(100, 3)
		})
	}
}

func TestAMissingPeerExcusesOnlyAProvenVersionsFailures(t *testing.T) {
	for _, db := range []Observation{lost, {Silent: true, Node: 2}} {
		for name, test := range map[string]struct {
			end    func(shop)
			starts int
		}{
			"failed":    {func(w shop) { w.crash(time.Hour, 0) }, 2},
			"completed": {func(w shop) { w.exit(true) }, 1},
			"unproven":  {func(w shop) { w.s.Current.Proven, w.planner = false, Planner{}; w.crash(time.Hour, 0) }, 1},
		} {
			t.Run(name, func(t *testing.T) {
				w := newShop(t)
				w.db.Service.Replicas[0].Restarts, w.db.Replicas[99] = db.Restarts, db
				w.run(300)
				test.end(w)
				w.wantStartsAfter(100, test.starts)
			})
		}
	}
}

func TestAnApplicationsUpdateSurvivesSomeExits(t *testing.T) {
	for name, test := range map[string]struct {
		app     string
		policy  servicestate.RestartPolicy
		exits   int
		version uint64
	}{
		"tolerated":        {"shop", servicestate.RestartPolicy{}, ToleratedCrashes, 2},
		"too many":         {"shop", servicestate.RestartPolicy{}, ToleratedCrashes + 1, 1},
		"within attempts":  {"shop", servicestate.RestartPolicy{When: servicestate.OnFailure, Attempts: 2}, 2, 2},
		"beyond attempts":  {"shop", servicestate.RestartPolicy{When: servicestate.OnFailure, Attempts: 2}, 3, 1},
		"never restarts":   {"shop", servicestate.RestartPolicy{When: servicestate.Never}, 1, 1},
		"separate service": {"", servicestate.RestartPolicy{}, 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 1, "good")
			w.wantSettled(1)
			w.update("good")
			w.s.Current.App.Name, w.s.Current.Restart = test.app, test.policy
			for exits := 0; exits < test.exits; w.run(1) {
				if w.s.Current.Number != 2 {
					t.Fatalf("rolled back after %d exits", exits)
				} else if len(w.starts) == exits+2 {
					w.exit(false)
					exits++
				}
			}
			w.wantSettled(test.version)
		})
	}
}

func TestAMoveExcusesOnlyTheMigrationThatItInterrupts(t *testing.T) {
	w := newShop(t)
	server := &servicestate.Service{Wanted: 1, Replicas: []servicestate.Replica{{Job: 98, Replace: true, Retiring: true}}} // it is slow to stop
	server.Current.App, server.Current.DependsOn = w.s.Current.App, []servicestate.Dependency{{Service: w.s.Name, Condition: servicestate.Completed}}
	w.in.Peers["server"] = Peer{Service: server}
	w.db.Service.Replicas[0] = servicestate.Replica{Job: 99, Replace: true, Retiring: true}
	w.run(1)
	w.db.Service.Replicas[0] = servicestate.Replica{Job: 99}
	for range 2 {
		w.crash(time.Second, 0)
		w.wantStartsAfter(10, 2)
	}
}
