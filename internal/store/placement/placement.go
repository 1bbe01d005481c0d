package placement

import (
	"cmp"
	"math"
	"math/bits"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

const (
	groups      = 1 << 12 // groups is how many placement groups a table without split nodes has.
	splitGroups = 1 << 16 // splitGroups is how many any other table has.

	maxNodes = 1000 // maxNodes bounds a table's nodes, and so the time to compute it. Those with higher numbers keep nothing.

	wholeUpTo   = 64 // wholeUpTo is the number of nodes up to which a map stores each group's whole order.
	sparePlaces = 2  // sparePlaces is how many places a larger map stores beyond the widest stripe, for nodes that share a row.
)

// Node is a storing node as the table has it.
type Node struct {
	ID     ids.Node `cbor:"1,keyasint" json:"id"`
	Weight uint32   `cbor:"2,keyasint" json:"weight"`                     // the greater, the more blocks it keeps; 0 is as 1
	Domain string   `cbor:"3,keyasint,omitempty" json:"domain,omitempty"` // failure domain; empty: its own
	Away   bool     `cbor:"4,keyasint,omitempty" json:"away,omitempty"`   // silent for long: it keeps what there is nobody else for

	// Split says that the node is ranked in each of 65,536 groups. The others have one rank for 16 neighbouring groups.
	Split bool `cbor:"5,keyasint,omitempty" json:"split,omitempty"`
}

// Volume is one whose blocks have their own number of copies, or become stripes.
type Volume struct {
	ID     ids.Volume `cbor:"1,keyasint" json:"id"`
	Copies int        `cbor:"2,keyasint" json:"copies"`

	EC         erasure.Layout `cbor:"3,keyasint,omitzero" json:"ec,omitzero"`
	Compressed bool           `cbor:"4,keyasint,omitempty" json:"compressed,omitempty"` // only with EC
}

// Any stands for a volume that is not known: of the most copies that one has.
const Any ids.Volume = 1<<32 - 1

// Table says who keeps what. It is stored in the cluster's record and the same on
// all nodes.
type Table struct {
	Copies  int      `cbor:"1,keyasint" json:"copies"` // of the blocks of all volumes but these
	Nodes   []Node   `cbor:"2,keyasint" json:"nodes"`
	Volumes []Volume `cbor:"3,keyasint,omitempty" json:"volumes,omitempty"`
}

// Map is a table worked out. It is safe for concurrent use and never changes.
type Map struct {
	table  Table
	nodes  []Node             // the table's that count, by number
	copies int                // how many keep a block: no more than there are nodes
	own    map[ids.Volume]int // the same, of volumes that have a number of their own, and of Any
	groups int                // groups or splitGroups
	first  int                // how many places of each group are stored: at least those of the keepers
	places []uint16           // of each group so many nodes, in its order, by their index in nodes
	kept   map[int][]int      // by number of copies and index: how many groups the node keeps

	rankers []ranker // by index
	domain  []int    // by index
	domains int

	striped map[ids.Volume]Volume
	widest  int
}

// NewMap works the table out. What makes no sense in it is mended, everywhere in the
// same way.
func NewMap(t Table) *Map { return newMap(t, wholeUpTo) }

// newMap stores whole orders if the table has at most that many nodes.
func newMap(t Table, whole int) *Map {
	t.Nodes = slices.Clone(t.Nodes)
	m := &Map{table: t, nodes: once(t.Nodes, func(n Node) ids.Node { return n.ID }), groups: groups, striped: map[ids.Volume]Volume{}}
	n := len(m.nodes)
	m.copies = clamp(t.Copies, 1, n)
	m.own = map[ids.Volume]int{Any: m.copies}
	m.kept = map[int][]int{m.copies: nil}
	for _, v := range t.Volumes {
		c := clamp(max(v.Copies, v.EC.M+1), 1, n) // compaction turns stripes into copies, which must be as safe
		m.own[v.ID], m.own[Any], m.kept[c] = c, max(m.own[Any], c), nil
		if v.EC.Valid() && v.ID != Any {
			m.striped[v.ID], m.widest = v, max(m.widest, v.EC.Width())
		}
	}
	m.domain, m.domains = domains(m.nodes)
	for _, node := range m.nodes {
		if m.rankers = append(m.rankers, rankerOf(node)); node.Split {
			m.groups = splitGroups
		}
	}
	if m.first = n; n > whole {
		m.first = clamp(m.widest+sparePlaces, m.own[Any], n)
	}
	m.places = make([]uint16, 0, m.groups*m.first)
	for g, s := 0, m.sieve(m.first); g < m.groups; g++ {
		if n > wholeUpTo {
			m.places = s.first(m.places, g)
		} else {
			m.places = s.sorter.first(m.places, g, m.first)
		}
	}
	for copies := range m.kept {
		kept := make([]int, n)
		for g := range m.groups {
			for _, i := range m.keepers(g, copies) {
				kept[i]++
			}
		}
		m.kept[copies] = kept
	}
	return m
}

// hash returns the hash of the node with index i in a group.
func (m *Map) hash(i, group int) uint64 {
	r := &m.rankers[i]
	switch {
	case r.split:
		group += groups
	case m.groups == splitGroups:
		group /= splitGroups / groups
	}
	return mix(r.key + uint64(group))
}

// Table returns the table as it was given. Nobody may change its nodes.
func (m *Map) Table() Table { return m.table }

// Order returns all nodes of the table: first those that are to keep the block, best
// first, then those that stand in for dead ones. Nobody may change the slice. A large map
// sorts its nodes for each call.
func (m *Map) Order(name [32]byte) []ids.Node {
	return m.named(m.keepers(m.groupOf(name), len(m.nodes)))
}

// Copies returns how many nodes keep a block of the volume: no more than there are.
func (m *Map) Copies(v ids.Volume) int {
	if c, ok := m.own[v]; ok {
		return c
	}
	return m.copies
}

// Of returns the nodes that are to keep a block of the volume, best first: as many as it is
// to have copies, or all if there are fewer. Nobody may change the slice.
func (m *Map) Of(v ids.Volume, name [32]byte) []ids.Node {
	return m.named(m.keepers(m.groupOf(name), m.Copies(v)))
}

// Keeps says whether n is one of those that are to keep a block of the volume.
func (m *Map) Keeps(n ids.Node, v ids.Volume, name [32]byte) bool {
	for _, i := range m.keepers(m.groupOf(name), m.Copies(v)) {
		if m.nodes[i].ID == n {
			return true
		}
	}
	return false
}

// Keepers returns the nodes that are to keep blocks at all: those that are away only if there are
// too few others.
func (m *Map) Keepers() (out []ids.Node) {
	here := 0
	for _, n := range m.nodes {
		if !n.Away {
			here++
		}
	}
	for _, n := range m.nodes {
		if !n.Away || here < max(m.own[Any], m.Widest()) {
			out = append(out, n.ID)
		}
	}
	return out
}

// Share returns which part of all blocks the node keeps, 0 to 1, if they have as many copies as most.
func (m *Map) Share(n ids.Node) float64 {
	i, ok := find(m.nodes, n)
	if !ok {
		return 0
	}
	return m.share(i)
}

func (m *Map) share(i int) float64 { return float64(m.kept[m.copies][i]) / float64(m.groups) }

// Room returns how many bytes of the volume's content fit in all if each node has so much free: the
// least of free / share. A node of which free knows nothing does not count; 0 if it
// knows none.
func (m *Map) Room(v ids.Volume, free func(ids.Node) (uint64, bool)) uint64 {
	kept := m.kept[m.Copies(v)]
	room, known := uint64(math.MaxUint64), false
	for i, n := range m.nodes {
		f, ok := free(n.ID)
		if !ok || kept[i] == 0 {
			continue
		}
		known = true
		if hi, lo := bits.Mul64(f, uint64(m.groups)); hi < uint64(kept[i]) { // else it is more than can be said
			fits, _ := bits.Div64(hi, lo, uint64(kept[i]))
			room = min(room, fits)
		}
	}
	if !known {
		return 0
	}
	return room
}

// keepers returns the group's first places, for so many copies.
func (m *Map) keepers(g, copies int) []uint16 {
	if copies > m.first {
		return m.sorter().first(nil, g, copies)
	}
	return m.places[g*m.first:][:copies]
}

func (m *Map) named(places []uint16) []ids.Node {
	out := make([]ids.Node, len(places))
	for k, i := range places {
		out[k] = m.nodes[i].ID
	}
	return out
}

// groupOf returns the block's group. Names are hashes: their first bits are as good as any.
func (m *Map) groupOf(name [32]byte) int {
	return (int(name[0])<<8 | int(name[1])) / (splitGroups / m.groups)
}

// once returns a new list in the order of the nodes' numbers, with the first entry of
// each node, and of no more than maxNodes.
func once[T any](list []T, id func(T) ids.Node) []T {
	out := slices.DeleteFunc(slices.Clone(list), func(x T) bool { return id(x) == 0 })
	slices.SortStableFunc(out, func(a, b T) int { return cmp.Compare(id(a), id(b)) })
	out = slices.CompactFunc(out, func(a, b T) bool { return id(a) == id(b) })
	return out[:min(len(out), maxNodes)]
}

func find(nodes []Node, n ids.Node) (int, bool) {
	return slices.BinarySearchFunc(nodes, n, func(a Node, n ids.Node) int { return cmp.Compare(a.ID, n) })
}

// domains numbers the failure domains, from 0 on, and returns each node's, and how many
// there are.
func domains(nodes []Node) (of []int, n int) {
	of = make([]int, len(nodes))
	byName := map[string]int{}
	for i, node := range nodes {
		d, known := byName[node.Domain]
		if !known || node.Domain == "" {
			d = n
			byName[node.Domain] = d
			n++
		}
		of[i] = d
	}
	return of, n
}

// clamp returns v, or the bound that it is beyond; of two bounds that cross, high.
func clamp(v, low, high int) int { return min(max(v, low), high) }
