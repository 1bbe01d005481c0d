package placement

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestFullNodeCountsAsAbsent(t *testing.T) {
	const dead = -1
	for name, tc := range map[string]struct {
		copies, need int
		free         []int // MiB
		least, most  uint64
	}{
		"none is full":           {3, 2, []int{500, 1000, 1000}, 500, 500},
		"one of four":            {3, 2, []int{0, 1000, 1000, 1000}, 870, 900},
		"one of four, nearly":    {3, 2, []int{1, 1000, 1000, 1000}, 870, 900},
		"one of three":           {3, 2, []int{1000, 0, 1000}, 871, 872},
		"two of six":             {3, 2, []int{0, 1000, 1000, 3, 1000, 1000}, 1100, 1300},
		"too few for a quorum":   {3, 2, []int{0, 0, 1000}, 0, 0},
		"one full and one dead":  {3, 2, []int{0, dead, 1000}, 0, 0},
		"both copies are needed": {2, 2, []int{5, 1000}, 5, 5},
		"all fill evenly":        {3, 2, []int{10, 40, 70}, 10, 10},
	} {
		m := NewMap(tableOf(tc.copies, slices.Repeat([]uint32{50}, len(tc.free))...))
		got := m.Writable(0, tc.need, func(n ids.Node) (uint64, bool) {
			return uint64(tc.free[n-1]) << 20, tc.free[n-1] != dead
		})
		if got>>20 < tc.least || got>>20 > tc.most {
			t.Errorf("%s: %d MiB, want %d to %d", name, got>>20, tc.least, tc.most)
		}
	}
}
