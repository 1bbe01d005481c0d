package placement

import "github.com/unum-os/unum/internal/base/ids"

// Sets returns the first width nodes of every placement group, or all nodes if there are fewer.
func (m *Map) Sets(width int) [][]ids.Node {
	sets := make([][]ids.Node, groups)
	for g := range sets {
		sets[g] = m.named(m.keepers(g, min(width, len(m.nodes))))
	}
	return sets
}

// StripeSets is Sets for shards, whose holders must have different rows.
func (m *Map) StripeSets(width int) [][]ids.Node {
	domain, _ := domains(m.nodes)
	sets := make([][]ids.Node, groups)
	for g := range sets {
		sets[g] = m.stripe(g, width, domain).Holders
	}
	return sets
}
