package placement

import (
	"math"
	"slices"
)

// sorter computes the order of a map's nodes in one group after another. One goroutine may use it.
type sorter struct {
	m     *Map
	order []uint64 // a rank and flags above the index of a node
	best  []uint64 // by domain
}

func (m *Map) sorter() *sorter {
	return &sorter{m: m, order: make([]uint64, 0, len(m.nodes)), best: make([]uint64, m.domains)}
}

// first appends the indexes of a group's first k nodes to places.
func (s *sorter) first(places []uint16, group, k int) []uint16 {
	s.order = s.order[:0]
	for i := range s.m.rankers {
		o := s.m.rankers[i].rank(s.m.hash(i, group))<<indexBits | uint64(i) // so that of equals the lower number is first
		if s.m.nodes[i].Away {
			o |= 1 << 63 // after all others
		}
		s.order = append(s.order, o)
	}
	s.spread()
	return s.take(places, k)
}

// spread puts the best node of each domain before all others, and returns the number of domains.
func (s *sorter) spread() (domains int) {
	for _, o := range s.order {
		s.best[s.m.domain[uint16(o)]] = math.MaxUint64
	}
	for _, o := range s.order {
		d := s.m.domain[uint16(o)]
		s.best[d] = min(s.best[d], o)
	}
	for i, o := range s.order {
		if o == s.best[s.m.domain[uint16(o)]] {
			domains++
		} else {
			s.order[i] |= 1 << 62
		}
	}
	return domains
}

func (s *sorter) take(places []uint16, k int) []uint16 {
	sortFirst(s.order, k)
	for _, o := range s.order[:k] {
		places = append(places, uint16(o))
	}
	return places
}

// sortFirst puts the k least in front, in order. A few are found sooner than all are sorted.
func sortFirst(order []uint64, k int) {
	if k > 8 {
		slices.Sort(order)
		return
	}
	for i := range k {
		for j := i + 1; j < len(order); j++ {
			order[i], order[j] = min(order[i], order[j]), max(order[i], order[j])
		}
	}
}

// sieve finds the first few of many nodes without ranking them all: a rank costs ten times as much as a hash, and a
// node with a low hash ranks late. Its floating point affects only the speed, never the result.
type sieve struct {
	*sorter
	k       int
	cuts    []uint64 // by node: the greatest hash with which it is skipped
	bound   uint64   // no skipped node that is present has a better rank
	present int      // domains with a node that is not away
}

func (m *Map) sieve(k int) *sieve {
	s := &sieve{sorter: m.sorter(), k: k, cuts: make([]uint64, len(m.nodes)), bound: math.MaxUint64}
	total, present := 0.0, map[int]bool{}
	for i, n := range m.nodes {
		if !n.Away {
			total += float64(max(n.Weight, 1))
			present[m.domain[i]] = true
		}
	}
	s.present = len(present)
	passing := float64(2*k + 8) // on average; rarely too few
	for i, n := range m.nodes {
		if s.cuts[i] = math.MaxUint64; !n.Away {
			s.cuts[i] = uint64(math.Exp(-passing*float64(max(n.Weight, 1))/total)*(1<<62-1<<10)) << 2
			s.bound = min(s.bound, m.rankers[i].rank(s.cuts[i]))
		}
	}
	return s
}

// first is sorter.first for k nodes.
func (s *sieve) first(places []uint16, group int) []uint16 {
	s.order = s.order[:0]
	for i, cut := range s.cuts {
		if h := s.m.hash(i, group); h > cut {
			if r := s.m.rankers[i].rank(h); r < s.bound {
				s.order = append(s.order, r<<indexBits|uint64(i))
			}
		}
	}
	if len(s.order) < s.k || s.spread() < min(s.k, s.present) {
		return s.sorter.first(places, group, s.k)
	}
	return s.take(places, s.k)
}
