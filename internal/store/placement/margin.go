package placement

import "github.com/unum-os/unum/internal/base/ids"

// MarginWithout returns how many more nodes can be lost, beside the given ones, before some volume loses a block.
// It is negative if one has.
func (m *Map) MarginWithout(lost func(ids.Node) bool) int {
	gone, unrepaired := map[ids.Node]bool{}, 0
	for _, n := range m.nodes {
		if gone[n.ID] = lost(n.ID); gone[n.ID] && n.Away { // their former blocks may be in any group
			unrepaired++
		}
	}
	spare := func(sets [][]ids.Node, need int) int {
		least := len(m.nodes)
		for _, set := range sets {
			have := 0
			for _, n := range set {
				if !gone[n] {
					have++
				}
			}
			least = min(least, have-need)
		}
		return least
	}
	margin, seen := spare(m.Sets(m.copies), 1), map[Class]bool{}
	for _, v := range m.table.Volumes {
		if c := m.Class(v.ID); !seen[c] {
			seen[c] = true
			if margin = min(margin, spare(m.Sets(c.Copies), 1)); c.EC.Valid() {
				margin = min(margin, spare(m.StripeSets(c.EC.Width()), c.EC.K))
			}
		}
	}
	return margin - unrepaired
}
