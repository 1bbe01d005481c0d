package placesim

import (
	"reflect"
	"testing"
)

func play(t *testing.T, cfg Config) []Event {
	events, err := newCluster(cfg).play(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return events
}

func TestEventsCostTheirShare(t *testing.T) {
	cfg := Config{Nodes: 40, Domains: 8, Volumes: 400, Files: 1e7, Seed: 1}
	events := play(t, cfg)
	if again := play(t, cfg); !reflect.DeepEqual(events, again) {
		t.Fatalf("%+v, then %+v", events, again)
	}
	for i, share := range []float64{0, 1.0 / 10, 1.0 / 40, 1.0 / 40, 1.0 / 8, 1.0 / 8} {
		e := events[i]
		moved := float64(e.Moved) / float64(5*cfg.Volumes)
		if e.Stopped > 0 || e.Most-e.Fewest > 2 || moved < 0.9*share || moved > 1.5*share || e.MovedBlocks < 0.7*share || e.MovedBlocks > 2*share {
			t.Errorf("%+v; about %.3f of everything should move", e, share)
		}
	}
}

func TestTwoDomainsDoNotSurviveOne(t *testing.T) {
	events := play(t, Config{Nodes: 6, Domains: 2, Volumes: 20, Files: 1000, Seed: 1})
	if failed, returned := events[len(events)-2], events[len(events)-1]; failed.Stopped == 0 || returned.Stopped > 0 {
		t.Fatalf("%+v", events)
	}
}

// Idle messages follow the pairs of nodes, and not the volumes.
func TestLiveness(t *testing.T) {
	for _, volumes := range []int{15, 150} {
		r, err := Run(t.Context(), Config{Nodes: 5, Domains: 5, Volumes: volumes, Files: 1000, Seed: 1, Fresh: true})
		if err != nil {
			t.Fatal(err)
		}
		// Each node sends each of four others one message in a tick. Four call the first with each sample, and it replies.
		if want := []Traffic{{"raft", 20, 20}, {"load", 3.2, 8}, {"gossip", 4, 4}}; !reflect.DeepEqual(r.Idle, want) {
			t.Errorf("%d volumes: %+v, want %+v", volumes, r.Idle, want)
		}
		if f := r.Failovers[0]; r.FewestLeaders != volumes/5 || r.MostLeaders != volumes/5 || f.Volumes != volumes/5 || f.Seconds < 0.8 {
			t.Errorf("%d volumes: %+v", volumes, r)
		}
	}
}
