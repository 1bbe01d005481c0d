package placement

import "github.com/unum-os/unum/internal/base/ids"

// Sets returns the first width nodes of every placement group, or all nodes if there are fewer.
func (m *Map) Sets(width int) [][]ids.Node {
	sets := make([][]ids.Node, m.groups)
	m.scan(width, func(g int, places []uint16) { sets[g] = m.named(places) })
	return sets
}

// StripeSets is Sets for shards, whose holders must have different rows.
func (m *Map) StripeSets(width int) [][]ids.Node {
	sets := make([][]ids.Node, m.groups)
	m.scan(width+sparePlaces, func(g int, places []uint16) {
		if sets[g] = m.stripeAmong(places, width).Holders; len(sets[g]) < width {
			sets[g] = m.stripe(g, width).Holders
		}
	})
	return sets
}

// scan calls f with the first k places of each group, which f must not keep.
func (m *Map) scan(k int, f func(group int, places []uint16)) {
	k = min(k, len(m.nodes))
	var places []uint16
	for g, s := 0, m.sieve(k); g < m.groups; g++ {
		if k <= m.first {
			f(g, m.keepers(g, k))
		} else {
			places = s.first(places[:0], g)
			f(g, places)
		}
	}
}
