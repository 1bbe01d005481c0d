package placement

import (
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

// Stripe says where a block's shards belong.
type Stripe struct {
	Form    erasure.Form
	Holders []ids.Node // the first K+M nodes of the block's order with different rows; read-only
	// Spread says that there are K+M holders, each in another failure domain. Only such a stripe replaces other pieces.
	Spread bool
}

// Holds reports whether n should hold a shard.
func (s Stripe) Holds(n ids.Node) bool { return slices.Contains(s.Holders, n) }

// Kind returns the kind of a holder's shard.
func (s Stripe) Kind(n ids.Node) erasure.Kind { return erasure.Kind{Form: s.Form, Row: erasure.Row(n)} }

// Layout returns a volume's layout, which is zero unless it is striped.
func (m *Map) Layout(v ids.Volume) erasure.Layout { return m.striped[v].EC }

// Striped reports whether a volume's blocks become stripes. Of and Keeps then apply only until a stripe is complete.
func (m *Map) Striped(v ids.Volume) bool { return m.Layout(v).Valid() }

// Widest returns the most shards that a block has, or 0 if no volume is striped.
func (m *Map) Widest() int { return m.widest }

// Stripe returns a block's stripe, which is zero unless the volume is striped.
func (m *Map) Stripe(v ids.Volume, name [32]byte) Stripe {
	vol, ok := m.striped[v]
	if !ok {
		return Stripe{}
	}
	s := m.stripe(m.groupOf(name), vol.EC.Width())
	s.Form = vol.EC.Form(vol.Compressed)
	return s
}

func (m *Map) stripe(group, width int) Stripe {
	s := m.stripeAmong(m.keepers(group, m.first), width)
	if len(s.Holders) < width && m.first < len(m.nodes) {
		return m.stripeAmong(m.keepers(group, len(m.nodes)), width)
	}
	return s
}

func (m *Map) stripeAmong(places []uint16, width int) (s Stripe) {
	s.Holders = make([]ids.Node, 0, width)
	var rows [256]bool
	used := make([]int, 0, width)
	for _, i := range places {
		n := m.nodes[i].ID
		if rows[erasure.Row(n)] {
			continue
		}
		rows[erasure.Row(n)] = true
		if !slices.Contains(used, m.domain[i]) {
			used = append(used, m.domain[i])
		}
		if s.Holders = append(s.Holders, n); len(s.Holders) == width {
			break
		}
	}
	s.Spread = len(used) == width
	return s
}

// Shortfall says with the numbers why the nodes are too few for a layout, or returns "".
func Shortfall(l erasure.Layout, nodes []Node) (why string) {
	_, apart := domains(nodes)
	rows, clash := map[byte]ids.Node{}, ""
	for _, n := range nodes {
		if other, taken := rows[erasure.Row(n.ID)]; taken {
			clash = fmt.Sprintf("%v and %v count as one until either joins again", other, n.ID)
		}
		rows[erasure.Row(n.ID)] = n.ID
	}
	switch w := l.Width(); {
	case apart < w && apart < len(nodes):
		why = fmt.Sprintf("%v needs %d failure domains, but the %d storage nodes are in %d", l, w, len(nodes), apart)
	case len(nodes) < w:
		why = fmt.Sprintf("%v needs %d storage nodes, but the cluster has %d", l, w, len(nodes))
	case len(rows) < w:
		why = fmt.Sprintf("%v needs %d storage nodes whose IDs differ modulo 256, but %s", l, w, clash)
	}
	return why
}
