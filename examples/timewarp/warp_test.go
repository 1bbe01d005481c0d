package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// simulate runs workers at random speeds, with random delays on each link. drop selects packets to lose.
// After every step it checks that GVT is not later than any event that is pending or in transit.
func simulate(rng *rand.Rand, m model, n int, drop func(packet) bool) (result, error) {
	workers, links := make([]*worker, n), make([][]packet, n*n)
	speeds := make([]int, n)
	for id := range n {
		workers[id], speeds[id] = newWorker(m, id, n), 1+rng.IntN(10)
	}
	// As in work, a worker that is not ready runs again only when a packet arrives.
	waiting := make([]bool, n)
	for slices.ContainsFunc(workers, func(w *worker) bool { return !w.done() }) {
		stuck := true
		for i, link := range links {
			stuck = stuck && (workers[i%n].done() || waiting[i%n] && len(link) == 0)
		}
		if stuck {
			return result{}, fmt.Errorf("deadlock at GVT %d", workers[0].gvt)
		}
		id := rng.IntN(n)
		w, link := workers[id], &links[rng.IntN(n)*n+id]
		count := rng.IntN(len(*link) + 1)
		if w.done() || rng.IntN(10) >= speeds[id] || waiting[id] && count == 0 {
			continue
		}
		if err := w.receive((*link)[:count]...); err != nil {
			return result{}, err
		}
		*link = (*link)[count:]
		out, err := w.advance(1 + rng.IntN(20))
		if err != nil {
			return result{}, err
		}
		for _, p := range slices.DeleteFunc(out, drop) {
			links[id*n+p.To] = append(links[id*n+p.To], p)
		}
		waiting[id] = !w.ready()
		if t := earliest(m, workers, links); w.gvt > t {
			return result{}, fmt.Errorf("GVT is %d, but an event at %d is outstanding", w.gvt, t)
		}
	}
	total := result{States: make([]uint64, m.Objects)}
	for _, w := range workers {
		total.add(w.result)
	}
	return total, nil
}

func earliest(m model, workers []*worker, links [][]packet) int {
	t := m.End
	for _, w := range workers {
		if len(w.pending) > 0 {
			t = min(t, w.pending[0].Time)
		}
	}
	for _, link := range links {
		for _, p := range link {
			if p.Kind != marker {
				t = min(t, p.Event.Time)
			}
		}
	}
	return t
}

func TestEveryOrderGivesTheSequentialResult(t *testing.T) {
	seed, rollbacks, anti := testenv.Seed(t), 0, 0
	for run := range uint64(testenv.Pick(200, 1000, 50_000)) {
		rng := rand.New(rand.NewPCG(seed, run))
		m, n := model{Objects: 1 + rng.IntN(20), Tokens: 1 + rng.IntN(20), End: 1 + rng.IntN(300), Seed: rng.Uint64()}, 1+rng.IntN(5)
		got, err := simulate(rng, m, n, func(packet) bool { return false })
		if want := m.sequential(); err != nil || got.String() != want.String() {
			t.Fatalf("run %d, %+v on %d workers: %v, %v; want %v", run, m, n, got, err, want)
		}
		rollbacks, anti = rollbacks+got.Rollbacks, anti+got.AntiMessages
	}
	if rollbacks == 0 || anti == 0 {
		t.Errorf("the runs had %d rollbacks and %d anti-messages", rollbacks, anti)
	}
}

// The comparison with the sequential result is only worth something if a single fault spoils it.
func TestOneLostPacketShows(t *testing.T) {
	m := model{Objects: 8, Tokens: 8, End: 300, Seed: 1}
	for _, lost := range []kind{schedule, cancel, marker} {
		seen := 0
		got, err := simulate(rand.New(rand.NewPCG(1, 0)), m, 3, func(p packet) bool {
			if p.Kind == lost {
				seen++
			}
			return p.Kind == lost && seen == 5
		})
		if err == nil && got.String() == m.sequential().String() {
			t.Errorf("the loss of one of %d packets of kind %d has no effect", seen, lost)
		}
	}
}
