package rollout

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// The server's new version exits until its database answers.
func TestExitsDoNotCountWhileADependencyStarts(t *testing.T) {
	const never = time.Hour
	for name, test := range map[string]struct {
		restarts, checked bool          // the database
		answers           time.Duration // after the update
		rollbackBy        time.Duration // 0: the update stays
	}{
		"slow":                  {true, true, 8 * time.Minute, 0},
		"slow and unchecked":    {true, false, 4 * time.Minute, 0},
		"never healthy":         {true, true, never, startupLimit + time.Minute},
		"unchecked and useless": {true, false, never, uncheckedStartup + time.Minute},
		"not restarted":         {false, false, never, 90 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			db, web := newWorld(t, 1, "good"), newWorld(t, 1, "good")
			db.wantSettled(1)
			web.wantSettled(1)
			web.update("good")
			web.s.Current.App.Name, web.s.Current.DependsOn = "shop", []servicestate.Dependency{{Service: "db"}}
			if test.checked { // it restarts once the update has been released
				web.s.Current.Run.Released, db.s.Current.Spec.Container.Health.Test = true, []string{"CMD", "true"}
				db.s.Current.Health, db.s.Current.HealthTimeout = "sick", never
				ReplaceAll(db.s)
			} else if test.restarts {
				db.update("good")
			}
			for since := time.Duration(0); since < 15*time.Minute && web.s.Current.Number == 2; since += time.Second {
				if test.rollbackBy > 0 && since > test.rollbackBy {
					t.Fatalf("not rolled back after %v", since)
				}
				if since >= test.answers {
					db.s.Current.Health = "good"
				} else if r := web.s.Replicas; len(r) > 0 && Stays(web.s, &r[0]) {
					web.exit(false)
				}
				web.in.Peers = map[string]Peer{"db": {db.s, db.in.Replicas}}
				web.run(1)
				db.run(1)
			}
			if web.s.Failure.RolledBack != (test.rollbackBy > 0) || test.rollbackBy == 0 && !web.s.Current.Proven {
				t.Errorf("after %d starts: %+v", len(web.starts), web.s)
			}
			if n := len(web.starts); n > 10 && web.starts[10]-web.starts[9] < 4*time.Second {
				t.Errorf("no pause between the starts: %v", web.starts)
			}
		})
	}
}

// startingDatabase returns a database that is not healthy yet, and a function that lets web exit for some seconds.
func startingDatabase(web *world) (db *world, crash func(seconds int)) {
	db = newWorld(web.t, 1, "sick")
	db.s.Current.Spec.Container.Health.Test, db.s.Current.HealthTimeout = []string{"CMD", "true"}, time.Hour
	v := &web.s.Current
	v.App.Name, v.DependsOn, v.Run.Released = "shop", []servicestate.Dependency{{Service: "db"}}, true
	return db, func(seconds int) {
		for range seconds {
			if r := web.s.Replicas; len(r) > 0 && Stays(web.s, &r[0]) && r[0].Version == web.s.Latest {
				web.exit(false)
			}
			web.in.Peers = map[string]Peer{"db": {db.s, db.in.Replicas}}
			web.run(1)
			db.run(1)
		}
	}
}

func TestAttemptsAreLimitedWhileADependencyStarts(t *testing.T) {
	web := newWorld(t, 1, "good")
	web.wantSettled(1)
	web.update("good")
	web.s.Current.Restart = servicestate.RestartPolicy{When: servicestate.OnFailure, Attempts: 5}
	_, crash := startingDatabase(web)
	if crash(300); web.s.Failure.Count != 6 || !web.s.Failure.RolledBack {
		t.Errorf("after %d exits: %+v", web.s.Failure.Count, web.s)
	}
}

func TestAFirstVersionOutlastsItsDependencysStart(t *testing.T) {
	for _, checked := range []bool{true, false} {
		web := newWorld(t, 1, "good")
		db, crash := startingDatabase(web)
		if checked {
			if crash(180); web.s.Current.Failed || web.s.Failure.Count <= ToleratedCrashes {
				t.Fatalf("while the database starts: %+v", web.s)
			}
		} else {
			db.s.Current.Spec.Container.Health.Test = nil
		}
		db.s.Current.Health = "good"
		if crash(12); checked && web.s.Current.Failed {
			t.Errorf("just after the database's start: %+v", web.s)
		}
		if crash(78); !web.s.Current.Failed {
			t.Errorf("checked %v: a broken version has not failed: %+v", checked, web.s)
		}
	}
}
