package rollout

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// webClock is the time of day on the web server's node when it is asked. The other nodes' clocks are far behind.
const webClock = int64(1000 * time.Hour)

func upFor(uptime time.Duration) Daemon {
	return Daemon{Answers: true, Gone: uptime, Uptime: uptime, Wall: webClock}
}

func downFor(gone time.Duration) Daemon { return Daemon{Down: true, Gone: gone} }

// shop is a web server without a restart policy on node 1, and its database on node 2. Node 3 runs nothing.
type shop struct {
	*world
	db Peer
}

func newShop(t *testing.T) shop {
	app := servicestate.Membership{Name: "shop", Networks: []servicestate.Attachment{{Name: "default"}}}
	w := shop{newWorld(t, 1, "good"), Peer{&servicestate.Service{Wanted: 1, Replicas: []servicestate.Replica{{Job: 99, Ready: true}}},
		map[ids.Job]Observation{99: {Condition: Healthy, Node: 2}}}}
	w.s.Name, w.s.Current.Restart.When, w.s.Current.App, w.db.Service.Current.App = "web", servicestate.Never, app, app
	w.in.Peers = map[string]Peer{"db": w.db, "web": {w.s, w.in.Replicas}}
	w.in.Daemons = map[ids.Node]Daemon{1: upFor(24 * time.Hour)}
	w.setDaemon(2, upFor(24*time.Hour))
	w.setDaemon(3, upFor(24*time.Hour))
	w.wantSettled(1)
	return w
}

func (w shop) setDaemon(n ids.Node, d Daemon) {
	if n != 1 {
		d.Wall = 0
	}
	w.in.Daemons[n] = d
}

// crash fails the first replica. The durations say how long ago it started and ended.
func (w shop) crash(started, ended time.Duration) {
	w.in.Replicas[w.s.Replicas[0].Job] = Observation{Condition: Ended, Node: 1, Exited: true, Crashed: true, Why: "exited with code 1",
		Start: webClock - int64(started), End: webClock - int64(ended)}
}

func (w shop) wantStartsAfter(seconds, starts int) {
	w.t.Helper()
	if w.run(seconds); len(w.starts) != starts {
		w.t.Fatalf("started at %v; want %d starts: %+v", w.starts, starts, w.s)
	}
}

func TestWhichExitsADaemonsOutageExcuses(t *testing.T) {
	const second, hour = time.Second, time.Hour
	publish := func(w shop) { w.s.Current.Ports = []servicestate.Port{{Public: 80}} }
	for name, test := range map[string]struct {
		node           ids.Node
		daemon         Daemon
		started, ended time.Duration
		prepare        func(shop)
		excused        bool
	}{
		"own daemon restarted":        {1, upFor(3 * second), hour, second, nil, true},
		"peer's daemon restarted":     {2, upFor(3 * second), hour, second, nil, true},
		"peer's daemon down":          {2, downFor(second), hour, 3 * second, nil, true},
		"exit while no daemon ran":    {2, upFor(second), hour, hour / 2, nil, true},
		"exit reported late":          {2, upFor(hour / 2), hour, hour/2 - second, nil, true},
		"clients' daemon restarted":   {3, upFor(3 * second), hour, second, publish, true},
		"peer has failed over":        {3, downFor(5 * second), hour, 0, func(w shop) { w.db.Replicas[99] = Observation{Condition: Healthy, Node: 2, Restarts: 1} }, true},
		"unrelated daemon restarted":  {3, upFor(3 * second), hour, second, nil, false},
		"unrelated daemon down":       {3, downFor(5 * second), hour, 0, nil, false},
		"long after a restart":        {2, upFor(resetWindow + 2*second), hour, second, nil, false},
		"long after a loss":           {2, downFor(resetWindow + 2*second), hour, second, nil, false},
		"started after the restart":   {1, upFor(20 * second), 19 * second, second, nil, false},
		"started after the loss":      {2, downFor(20 * second), 19 * second, second, nil, false},
		"started during the outage":   {2, Daemon{Answers: true, Gone: 20 * second, Uptime: 3 * second}, 19 * second, second, nil, false},
		"daemon is only slow":         {2, Daemon{}, hour, second, nil, false},
		"no common network":           {1, upFor(3 * second), hour, second, func(w shop) { w.db.Service.Current.App.Networks = nil }, false},
		"another user's network":      {1, upFor(3 * second), hour, second, func(w shop) { w.db.Service.Owner = 7 }, false},
		"no peer runs":                {1, upFor(3 * second), hour, second, func(w shop) { clear(w.db.Replicas) }, false},
		"stopped or exited with zero": {1, upFor(3 * second), hour, second, func(w shop) { w.exit(false) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newShop(t)
			w.setDaemon(test.node, test.daemon)
			if w.crash(test.started, test.ended); test.prepare != nil {
				test.prepare(w)
			}
			w.wantStartsAfter(30, 1+bit(test.excused))
			if w.s.Current.Run.Failed == test.excused || int(w.s.Failure.Count) != bit(!test.excused) {
				t.Errorf("%+v", w.s)
			}
			if why := w.s.Restarts.Why; test.excused && !strings.Contains(why, "exited with code 1 after the daemon of "+test.node.String()) {
				t.Errorf("the cause is %q", why)
			}
		})
	}
}

func TestTheVerdictOnAnExitWaitsForEvidence(t *testing.T) {
	w := newShop(t)
	w.crash(time.Hour, 0)
	w.wantStartsAfter(3, 1) // the stopping daemon still answers
	w.setDaemon(2, Daemon{})
	w.wantStartsAfter(5, 1)
	w.setDaemon(2, upFor(time.Second))
	w.wantStartsAfter(5, 2)
}

func TestAnEarlierExitStaysFinal(t *testing.T) {
	w := newShop(t)
	w.crash(time.Hour, 0)
	w.wantStartsAfter(6, 1)
	w.setDaemon(1, upFor(time.Second))
	w.wantStartsAfter(30, 1)
}

func TestAnOrdinaryCrashIsRestartedAtOnce(t *testing.T) {
	w := newShop(t)
	w.s.Current.Restart.When = servicestate.Always
	w.crash(time.Hour, 0)
	if w.run(1); w.s.Crashes != 1 {
		t.Errorf("%+v", w.s)
	}
}

func TestAnExcusedExitDoesNotFailAnUpdate(t *testing.T) {
	w := newShop(t)
	Update(w.s, servicestate.Version{Health: "good", HealthTimeout: time.Minute, App: w.s.Current.App})
	w.wantStartsAfter(3, 2)
	w.setDaemon(2, upFor(time.Second))
	w.crash(2*time.Second, 0)
	if w.wantSettled(2); len(w.starts) != 3 || w.s.Failure.Count != 0 {
		t.Errorf("started at %v: %+v", w.starts, w.s)
	}
}

func TestTheSuccessorWaitsForItsPeers(t *testing.T) {
	for _, recovers := range []bool{true, false} {
		w := newShop(t)
		w.setDaemon(2, downFor(time.Second))
		w.crash(time.Hour, 0)
		for _, c := range []Condition{Unknown, Waiting, Unhealthy} {
			if c == Unhealthy { // a peer that runs delays only its dependents
				w.s.Current.DependsOn = []servicestate.Dependency{{Service: "db", Condition: servicestate.Healthy}}
			}
			w.db.Replicas[99] = Observation{Condition: c, Node: 2, Restarts: 1}
			w.wantStartsAfter(10, 1)
		}
		if recovers {
			w.db.Replicas[99] = Observation{Condition: Healthy, Node: 3}
			w.wantStartsAfter(1, 2)
		} else {
			w.wantStartsAfter(int(resetWindow/time.Second), 2)
		}
	}
}
