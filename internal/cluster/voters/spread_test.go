package voters

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestSpread(t *testing.T) {
	for _, c := range []struct {
		self  ids.Node
		leads map[ids.Node]int
		able  []ids.Node
		want  ids.Node
	}{
		{1, map[ids.Node]int{1: 3}, []ids.Node{3, 2}, 2},
		{1, map[ids.Node]int{1: 3, 2: 2}, []ids.Node{2, 3}, 3},
		{1, map[ids.Node]int{1: 2, 2: 1, 3: 1}, []ids.Node{2, 3}, 0}, // no difference worth a move
		{2, map[ids.Node]int{1: 3, 2: 3}, []ids.Node{3}, 0},          // the first of equals gives
		{1, map[ids.Node]int{1: 3, 2: 3}, []ids.Node{3}, 3},
		{1, map[ids.Node]int{1: 3, 2: 4}, []ids.Node{3}, 0}, // not the one that leads most
		{1, map[ids.Node]int{1: 3}, nil, 0},
	} {
		if got := Spread(c.self, c.leads, c.able); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

// From anywhere it comes to rest, with the leaderships spread, in no more steps than
// there are groups.
func TestSpreadRests(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 1))
		nodes := make([]ids.Node, 2+r.IntN(6))
		leads := map[ids.Node]int{}
		groups := r.IntN(40)
		for i := range nodes {
			nodes[i] = ids.Node(i + 1)
			leads[nodes[i]] = 0
		}
		for range groups {
			leads[nodes[r.IntN(len(nodes))]]++
		}
		steps := 0
		for moved := true; moved; {
			moved = false
			for _, n := range nodes { // each with what it knows now
				if to := Spread(n, leads, nodes); to != 0 {
					leads[n]--
					leads[to]++
					moved = true
					steps++
				}
			}
			if steps > groups {
				t.Fatalf("seed %d: %d steps for %d groups", seed, steps, groups)
			}
		}
		ks := slices.Collect(maps.Values(leads))
		if slices.Max(ks)-slices.Min(ks) > 1 {
			t.Fatalf("seed %d: %v", seed, leads)
		}
	}
}
