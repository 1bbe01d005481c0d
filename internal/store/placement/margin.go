package placement

// Margin returns how many nodes can be lost before the weakest volume loses a block.
func (m *Map) Margin() int {
	margin := m.copies - 1
	for _, v := range m.table.Volumes {
		if margin = min(margin, m.Copies(v.ID)-1); v.EC.Valid() {
			margin = min(margin, v.EC.M, len(m.nodes)-v.EC.K)
		}
	}
	return margin
}
