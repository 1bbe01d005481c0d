package placement

import (
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// Disk is what a node can give.
type Disk struct {
	ID     ids.Node
	Size   uint64 // bytes
	Domain string // failure domain; empty: its own
	Away   bool   // its node has been silent for long: others get its share, if there are enough
}

// splitFrom is the number of nodes beyond which new ones are Split. Up to there, each has about 100 of the 4,096
// groups, which is fine enough. A node never changes its kind, because all its blocks would move.
const splitFrom = 128

const (
	tolerated  = 0.25  // tolerated is how far a disk may be off its share before blocks are moved for it, as a part of that share.
	worthwhile = 0.8   // worthwhile is how far off it may still be after that, as a part of how far it was: else nothing is moved.
	mayMove    = 1.3   // mayMove is how much may move when something is new, as a part of what moves in any case.
	near       = 0.015 // near is how far a disk may be off its share for the search for weights to end, as a part of that share.
	rounds     = 10    // rounds is how often weights are adjusted at most: after that they get hardly better.
)

// Plan returns a table in which each node's share grows with its disk, as far as that
// can be: of one block a node keeps one copy. old is the table in force. It is returned as
// it is if there are no disks; and if nobody came or went, copies and domains are the same,
// and no disk is more than a quarter off its share: moving blocks costs. If something is new,
// at most 1.3 times as much moves as must.
func Plan(old Table, disks []Disk, copies int) Table {
	disks = once(disks, func(d Disk) ids.Node { return d.ID })
	here := slices.DeleteFunc(slices.Clone(disks), func(d Disk) bool { return d.Away })
	if len(here) == 0 {
		return old
	}
	was := old
	was.Nodes = slices.DeleteFunc(slices.Clone(old.Nodes), func(n Node) bool { return n.Away })
	split := func(id ids.Node) bool {
		if i := slices.IndexFunc(old.Nodes, func(n Node) bool { return n.ID == id }); i >= 0 {
			return old.Nodes[i].Split
		}
		return len(disks) > splitFrom
	}
	next := plan(was, here, copies, split)
	for _, d := range disks {
		if d.Away {
			n := Node{ID: d.ID, Weight: 1, Domain: d.Domain, Away: true, Split: split(d.ID)}
			if i := slices.IndexFunc(old.Nodes, func(n Node) bool { return n.ID == d.ID }); i >= 0 {
				n.Weight = old.Nodes[i].Weight
			}
			next.Nodes = append(next.Nodes, n)
		}
	}
	id := func(n Node) ids.Node { return n.ID }
	if next.Copies == old.Copies && slices.Equal(once(next.Nodes, id), once(old.Nodes, id)) {
		return old
	}
	return next
}

// Holds returns about how many bytes of content the disks hold in all, when it lies where a new plan
// puts it. Those that are away hold nothing.
func Holds(disks []Disk, copies int) uint64 {
	here := slices.DeleteFunc(slices.Clone(disks), func(d Disk) bool { return d.Away })
	if len(here) > splitFrom { // a plan would take seconds
		return uint64(reached * possibleBytes(here, copies))
	}
	return NewMap(Plan(Table{}, here, copies)).Room(0, func(n ids.Node) (uint64, bool) {
		i := slices.IndexFunc(here, func(d Disk) bool { return d.ID == n })
		return here[i].Size, true
	})
}

// reached is the part of the possible capacity that the plan for a large cluster reaches at least.
const reached = 0.93

// possibleBytes returns how much content the disks hold if each has exactly its share.
func possibleBytes(disks []Disk, copies int) float64 {
	nodes, sizes := make([]Node, len(disks)), make([]float64, len(disks))
	for i, d := range disks {
		nodes[i], sizes[i] = Node{ID: d.ID, Domain: d.Domain}, float64(max(d.Size, 1))
	}
	least := float64(math.MaxInt64)
	for i, share := range ideal(sizes, nodes, copies) {
		least = min(least, sizes[i]/share)
	}
	return least
}

// plan is Plan without disks that are away.
func plan(old Table, disks []Disk, copies int, split func(ids.Node) bool) Table {
	next, sizes := Table{Copies: copies}, make([]float64, len(disks))
	for i, d := range disks {
		next.Nodes = append(next.Nodes, Node{ID: d.ID, Domain: d.Domain, Split: split(d.ID)})
		sizes[i] = float64(max(d.Size, 1))
	}
	was, want := newMap(old, 0), ideal(sizes, next.Nodes, copies)
	weights, came := begin(was.nodes, next.Nodes, sizes, want)
	first := weigh(next, weights)
	if old.Copies == copies && slices.EqualFunc(was.nodes, next.Nodes, func(a, b Node) bool {
		return a.ID == b.ID && a.Domain == b.Domain
	}) {
		if off := farthest(first, want); off > tolerated {
			if best := fit(was, first, want, math.Inf(1)); farthest(best, want) <= worthwhile*off {
				return best.table
			}
		}
		return old
	}
	// If the others keep their weights, blocks move only to nodes that came and from those that went.
	first = fit(was, first, came, math.Inf(1))
	return fit(was, first, want, mayMove*moved(was, first)).table
}

// begin returns the weights to begin with: those of the table in force, and for who comes as much for its
// size as the others have. Of the shares wanted, came has only those of who comes.
func begin(before, nodes []Node, sizes, want []float64) (weights, came []float64) {
	weights, came = make([]float64, len(nodes)), slices.Clone(want)
	weight, size := 0.0, 0.0
	for i, n := range nodes {
		if at, ok := find(before, n.ID); ok {
			weights[i], came[i] = float64(max(before[at].Weight, 1)), 0
			weight, size = weight+weights[i], size+sizes[i]
		}
	}
	if size == 0 {
		weight, size = 1, 1
	}
	for i, w := range weights {
		if w == 0 {
			weights[i] = sizes[i] * weight / size
		}
	}
	return weights, came
}

// weigh works out the table with these weights. Only their ratios count, so the greatest becomes the
// greatest that there is.
func weigh(t Table, weights []float64) *Map {
	t.Nodes = slices.Clone(t.Nodes)
	most := slices.Max(weights)
	for i, w := range weights {
		t.Nodes[i].Weight = uint32(math.Round(w / most * math.MaxUint32))
	}
	return newMap(t, 0)
}

// fit adjusts the weights, in smaller and smaller steps, until the nodes have about the shares wanted, and
// returns the best it found for which no more copies than may move. Of whom no share is wanted keeps its weight.
func fit(was, now *Map, want []float64, may float64) *Map {
	best, step := now, 1.0
	for range rounds {
		if farthest(best, want) <= near {
			break
		}
		weights := make([]float64, len(want))
		for i, n := range now.nodes {
			weights[i] = float64(n.Weight)
			if got := now.share(i); off(got, want[i], n.step()) > 0 {
				weights[i] *= math.Pow(odds(want[i], n.step())/odds(got, n.step()), step)
			}
		}
		step *= 0.8
		next := weigh(now.table, weights)
		if moved(was, next) > may {
			now, step = best, step/2
			continue
		}
		now = next
		if farthest(now, want) < farthest(best, want) {
			best = now
		}
	}
	return best
}

// farthest returns how far off its share a node is at most, as a part of it.
func farthest(m *Map, want []float64) (most float64) {
	for i, w := range want {
		most = max(most, off(m.share(i), w, m.nodes[i].step()))
	}
	return most
}

// step returns the share of one of the groups in which the node is ranked.
func (n Node) step() float64 {
	if n.Split {
		return 1.0 / splitGroups
	}
	return 1.0 / groups
}

// off returns how far a share is off the one wanted, as a part of that; 0 if none is. One group less does not
// count: there are no halves.
func off(got, want, step float64) float64 {
	if want == 0 {
		return 0
	}
	return max(got/want-1, 1-(got+step)/want)
}

// odds grows with a node's share about as its weight must: beyond all bounds towards 1.
func odds(share, step float64) float64 {
	return -math.Log1p(-min(max(share, step/2), 1-step/2))
}

// moved returns how many copies nodes get that have not got them, for each block.
func moved(was, is *Map) float64 {
	all, n := max(was.groups, is.groups), 0
	for g := range all {
		before := was.keepers(g/(all/was.groups), was.copies)
		for _, i := range is.keepers(g/(all/is.groups), is.copies) {
			if !slices.ContainsFunc(before, func(w uint16) bool { return was.nodes[w].ID == is.nodes[i].ID }) {
				n++
			}
		}
	}
	return float64(n) / float64(all)
}

// ideal returns which part of all blocks each node should keep so that as many as can
// be fit in all. The parts are copies in all. A node keeps 1 at most; a domain too while there
// are enough others, and else 1 at least.
func ideal(sizes []float64, nodes []Node, copies int) []float64 {
	copies = clamp(copies, 1, len(nodes))
	domain, domains := domains(nodes)
	low, high := 0.0, 1.0
	if domains <= copies {
		low, high = 1, float64(copies-domains+1)
	}
	byDomain := make([][]float64, domains)
	for i, s := range sizes {
		byDomain[domain[i]] = append(byDomain[domain[i]], s)
	}
	// With how much content at most can a domain keep this part of it?
	until := func(d int, part float64) float64 {
		return most(func(content float64) bool {
			sum := 0.0
			for _, s := range byDomain[d] {
				sum += min(1, s/content)
			}
			return sum >= part
		})
	}
	from, to := make([]float64, domains), make([]float64, domains)
	for d := range domains {
		from[d], to[d] = until(d, high), until(d, low)
	}
	out := make([]float64, len(sizes))
	most(func(content float64) bool {
		sum := 0.0
		for i, s := range sizes {
			d := domain[i]
			out[i] = min(1, s/min(max(content, from[d]), to[d]))
			sum += out[i]
		}
		return sum >= float64(copies)
	})
	return out
}

// most returns the greatest number for which fits holds; it holds for all that are less.
func most(fits func(float64) bool) float64 {
	low, high := 0.0, math.Ldexp(1, 80)
	for range 140 { // more than a float64 tells apart, from 1 on
		if mid := (low + high) / 2; fits(mid) {
			low = mid
		} else {
			high = mid
		}
	}
	return low
}
