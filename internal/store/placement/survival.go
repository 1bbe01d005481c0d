package placement

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// Survives reports whether the remaining nodes suffice for every block of a volume, as copies and as shards. It does
// not rely on the repair of nodes that are away, which may be unfinished or impossible.
func (m *Map) Survives(v ids.Volume, remains func(ids.Node) bool) bool {
	t := m.Table()
	t.Nodes = slices.Clone(t.Nodes)
	for i := range t.Nodes {
		t.Nodes[i].Away = false
	}
	m = NewMap(t)
	enough := func(sets [][]ids.Node, need int) bool {
		return !slices.ContainsFunc(sets, func(set []ids.Node) bool {
			have := 0
			for _, n := range set {
				if remains(n) {
					have++
				}
			}
			return have < need
		})
	}
	l := m.Layout(v)
	return enough(m.Sets(m.Copies(v)), 1) && (!l.Valid() || enough(m.StripeSets(l.Width()), l.K))
}
