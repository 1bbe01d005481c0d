package rollout

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// chain is a database, a migration that waits for its health, and a server that waits for the migration's end.
type chain struct{ db, migrate, web *world }

func newChain(t *testing.T, db string) chain {
	c := chain{newWorld(t, 1, db), newWorld(t, 1, "good"), newWorld(t, 1, "good")}
	c.link()
	return c
}

func (c chain) link() {
	c.migrate.s.Current.Restart.When = servicestate.Never
	c.migrate.s.Current.DependsOn = []servicestate.Dependency{{Service: "db", Condition: servicestate.Healthy, Version: c.db.s.Current.Number}}
	c.web.s.Current.DependsOn = []servicestate.Dependency{{Service: "migrate", Condition: servicestate.Completed, Version: c.migrate.s.Current.Number}}
}

func (c chain) run(seconds int) {
	for range seconds {
		for _, w := range []*world{c.web, c.migrate, c.db} {
			w.in.Peers = map[string]Peer{"db": {c.db.s, c.db.in.Replicas}, "migrate": {c.migrate.s, c.migrate.in.Replicas}}
			w.run(1)
		}
	}
}

// exit ends the program of the first replica.
func (w *world) exit(clean bool) {
	w.in.Replicas[w.s.Replicas[0].Job] = Observation{Condition: Ended, Exited: true, Clean: clean}
}

func (c chain) wantStarts(migrate, web int) {
	c.web.t.Helper()
	if c.run(200); len(c.migrate.starts) != migrate || len(c.web.starts) != web {
		c.web.t.Fatalf("the migration started at %v and the server at %v; want %d and %d starts", c.migrate.starts, c.web.starts, migrate, web)
	}
}

func runningChain(t *testing.T) chain {
	c := newChain(t, "good")
	c.wantStarts(1, 0)
	c.migrate.exit(true)
	if c.wantStarts(1, 1); c.web.s.Failure.Count > 0 {
		t.Errorf("the server %s", c.web.s.Failure.Why)
	}
	return c
}

func TestDependenciesOrderEveryStart(t *testing.T) {
	c := newChain(t, "sick")
	if c.wantStarts(0, 0); c.migrate.s.Awaits != "its dependency db has failed" {
		t.Errorf("the migration awaits %q", c.migrate.s.Awaits)
	}
	c.db.s.Current.Health = "good"
	for round := range 2 {
		c.migrate.s.Wanted, c.web.s.Wanted = 1, 1
		c.wantStarts(round+1, round)
		c.migrate.exit(true)
		c.wantStarts(round+1, round+1)
		c.migrate.s.Wanted, c.web.s.Wanted = 0, 0
		c.run(10)
	}
}

func TestAFailedDependencyCancelsAnUpdate(t *testing.T) {
	for _, db := range []string{"good", "crash"} {
		c := runningChain(t)
		before, migrations := slices.Clone(c.web.s.Replicas), 1
		c.db.update(db)
		c.migrate.update("good")
		c.web.update("good")
		if c.link(); db == "good" {
			migrations++
			c.wantStarts(migrations, 1)
			c.migrate.exit(false)
		}
		if c.wantStarts(migrations, 1); !slices.Equal(c.web.s.Replicas, before) || c.web.s.Current.Number != 1 || !c.web.s.Failure.RolledBack {
			t.Errorf("with a %s database: %+v", db, c.web.s)
		}
		c.web.exit(false) // the old version needs no migration to restart
		c.wantStarts(migrations, 2)
	}
}

func TestAFailedConversionCancelsAnUpdate(t *testing.T) {
	c := runningChain(t)
	c.db.s.Current.Writer = "old"
	c.run(1)
	c.db.update("sick")
	c.web.update("good")
	c.db.s.Current.App.Name, c.db.s.Current.Writer = "shop", "new"
	c.web.s.Current.DependsOn = []servicestate.Dependency{{Service: "db", Version: 2}}
	if c.wantStarts(1, 1); c.db.s.Current.Number != 2 || c.web.s.Current.Number != 1 {
		t.Errorf("the database has version %d, and the server %d", c.db.s.Current.Number, c.web.s.Current.Number)
	}
}

func TestAServiceLeavesItsPartnerIfItCannotRunThere(t *testing.T) {
	for crashes, leaves := range map[uint32]bool{ToleratedCrashes: false, ToleratedCrashes + 1: true} {
		s := &servicestate.Service{Crashes: crashes, Failure: servicestate.Failure{Node: 1}}
		ranks := Layout{Service: s, Domains: map[ids.Node]string{1: "", 2: ""}, Partners: []ids.Node{1}}.Crowding(0)
		if ranks[1] > ranks[2] != leaves {
			t.Errorf("after %d crashes: %v", crashes, ranks)
		}
	}
}

func TestWhatMeetsADependency(t *testing.T) {
	for name, test := range map[string]struct {
		servicestate.Dependency
		owner  uint32
		starts int
	}{
		"started":          {servicestate.Dependency{Service: "db"}, 0, 1},
		"another user's":   {servicestate.Dependency{Service: "db"}, 7, 0},
		"absent":           {servicestate.Dependency{Service: "x"}, 0, 0},
		"optional, absent": {servicestate.Dependency{Service: "x", Optional: true}, 0, 1},
		"optional, failed": {servicestate.Dependency{Service: "db", Condition: servicestate.Healthy, Optional: true}, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			c := newChain(t, "sick")
			c.db.s.Owner, c.web.s.Current.DependsOn = test.owner, []servicestate.Dependency{test.Dependency}
			c.wantStarts(0, test.starts)
		})
	}
}

func TestRestartPolicies(t *testing.T) {
	const endless = 6
	for _, test := range []struct {
		when     servicestate.RestartWhen
		attempts uint32
		clean    bool
		starts   int
	}{{servicestate.Always, 0, true, endless}, {servicestate.Never, 0, true, 1}, {servicestate.Never, 0, false, 1},
		{servicestate.OnFailure, 0, true, 1}, {servicestate.OnFailure, 0, false, endless}, {servicestate.OnFailure, 2, false, 3}} {
		w := newWorld(t, 1, "good")
		w.s.Current.Restart = servicestate.RestartPolicy{When: test.when, Attempts: test.attempts}
		for w.run(20); len(w.s.Replicas) > 0 && len(w.starts) < endless; w.run(20) {
			w.exit(test.clean)
		}
		if len(w.starts) != test.starts || !Settled(w.s) || w.s.Current.Run.Failed != (test.starts < endless && !test.clean) {
			t.Errorf("%+v: %d starts, %+v", test, len(w.starts), w.s)
		}
	}
}

func TestAServerThatNeverRestartsStillFailsOverAndRollsBack(t *testing.T) {
	w := newWorld(t, 1, "good")
	w.s.Current.Restart.When = servicestate.Never
	w.wantSettled(1)
	w.in.Replicas[1] = Observation{Condition: Ended}
	w.wantSettled(1)
	w.update("sick")
	w.s.Current.Restart.When = servicestate.Never
	w.run(6)
	w.exit(false)
	w.wantSettled(1)
}

func TestARestartKeepsTheRollback(t *testing.T) {
	for _, restarts := range [][]string{{"good"}, {"good", "good"}, {"crash"}} {
		w := newWorld(t, 2, "good")
		w.wantSettled(1)
		w.update("good")
		w.wantSettled(2)
		for _, behaviour := range restarts { // the second interrupts the first
			Restart(w.s, servicestate.Version{Health: behaviour, HealthTimeout: w.s.Current.HealthTimeout})
			w.run(1)
		}
		if w.run(300); w.s.Current.Number == 1 {
			t.Errorf("%s: the update is undone", restarts)
		}
		Rollback(w.s)
		w.wantSettled(1)
	}
}
