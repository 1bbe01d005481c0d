package placement

import (
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

func TestSurvives(t *testing.T) {
	for name, c := range map[string]struct {
		volume    Volume
		domains   string // one letter for each node
		tolerated ids.Node
	}{
		"one copy":       {Volume{Copies: 1}, "ab", 0},
		"three copies":   {Volume{Copies: 3}, "abcde", 2},
		"a whole rack":   {Volume{Copies: 2}, "aaabbb", 3},
		"stripes":        {Volume{Copies: 3, EC: erasure.Layout{K: 2, M: 1}}, "abcde", 1},
		"narrow stripes": {Volume{Copies: 3, EC: erasure.Layout{K: 2, M: 1}}, "ab", 0},
		"wide stripes":   {Volume{Copies: 1, EC: erasure.Layout{K: 4, M: 2}}, "abcdef", 2},
	} {
		for lost := range c.tolerated + 2 {
			table := Table{Copies: 3, Volumes: []Volume{c.volume}}
			for i, d := range c.domains {
				table.Nodes = append(table.Nodes, Node{ID: ids.Node(i + 1), Domain: string(d), Away: ids.Node(i) < lost})
			}
			if got := NewMap(table).Survives(0, func(n ids.Node) bool { return n > lost }); got != (lost <= c.tolerated) {
				t.Errorf("%s without %d nodes: survives is %v", name, lost, got)
			}
		}
	}
}
