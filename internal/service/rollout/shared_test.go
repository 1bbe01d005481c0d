package rollout

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// newSharer returns a running service without a restart policy, and its provider.
func newSharer(t *testing.T) (*world, Peer) {
	vpn := Peer{&servicestate.Service{Name: "vpn", Wanted: 1, Replicas: []servicestate.Replica{{Job: 99, Ready: true}}},
		map[ids.Job]Observation{99: {Condition: Healthy}}}
	w := newWorld(t, 1, "good")
	w.in.Peers, w.s.Current.App.NetworkOf, w.s.Current.Restart.When = map[string]Peer{"vpn": vpn}, "vpn", servicestate.Never
	w.s.Current.DependsOn = []servicestate.Dependency{{Service: "vpn", Condition: servicestate.Healthy}}
	w.wantSettled(1)
	return w, vpn
}

func TestASharerStopsWithItsProviderAndWaitsWithoutALimit(t *testing.T) {
	w, vpn := newSharer(t)
	vpn.Service.Replicas[0].Retiring = true
	if w.run(5); len(w.s.Replicas) != 0 {
		t.Fatalf("it outlives its provider: %+v", w.s)
	}
	vpn.Service.Replicas[0].Retiring, vpn.Replicas[99] = false, Observation{Condition: Unhealthy}
	if w.run(3600); len(w.starts) != 1 || w.s.Awaits != "it shares the network of vpn, which is not healthy yet" {
		t.Fatalf("it started at %v, and awaits %q", w.starts, w.s.Awaits)
	}
	vpn.Replicas[99] = Observation{Condition: Healthy}
	if w.wantSettled(1); len(w.starts) != 2 || w.s.Failure.Count != 0 {
		t.Errorf("it started at %v: %+v", w.starts, w.s)
	}
}

func TestWhichProviderClearsALostSharer(t *testing.T) {
	for name, change := range map[string]func(Peer){
		"good":                  func(Peer) {},
		"lost":                  func(p Peer) { p.Replicas[99] = lost },
		"another user's":        func(p Peer) { p.Service.Owner = 7 },
		"another application's": func(p Peer) { p.Service.Current.App.Name = "other" },
		"in the node's network": func(p Peer) { p.Service.Current.HostNetwork = true },
	} {
		w, vpn := newSharer(t)
		change(vpn)
		w.in.Replicas[1] = lost
		w.decide()
		w.in.Now += time.Hour
		if cleared := w.planner.Step(w.s, w.in).Cleared; len(cleared) != bit(name == "good") {
			t.Errorf("%s: cleared %v", name, cleared)
		}
	}
}

func TestAFailureDoesNotTakeAServiceOutOfASharedNetwork(t *testing.T) {
	_, vpn := newSharer(t)
	w := newWorld(t, 2, "good")
	w.wantSettled(1)
	w.update("crash")
	w.in.Peers, w.s.Current.App.NetworkOf, w.mayPause = map[string]Peer{"vpn": vpn}, "vpn", true
	if w.run(300); w.s.Current.Number != 2 || w.s.Runs(1) || !w.s.Current.Failed {
		t.Errorf("%+v", w.s)
	}
}
