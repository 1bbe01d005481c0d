package reliability

import (
	"cmp"
	"maps"
	"slices"
)

// event is a repairable failure, or a combination of independent ones.
type event struct {
	present   float64 // the fraction of the time for which it holds
	frequency float64 // how often it begins, per year
}

// always is the combination of no events.
var always = event{present: 1}

// failure returns the event that begins rate times a year and lasts so many years.
func failure(rate, lasts float64) event { return event{min(rate*lasts, 1), rate} }

// and begins when one event begins while the other holds.
func (a event) and(b event) event {
	return event{a.present * b.present, a.frequency*b.present + a.present*b.frequency}
}

// or counts overlaps twice, and so is an upper bound.
func (a event) or(b event) event { return event{a.present + b.present, a.frequency + b.frequency} }

func (a event) times(x float64) event { return event{a.present * x, a.frequency * x} }

func worse(a, b event) event { return event{max(a.present, b.present), max(a.frequency, b.frequency)} }

// gate fails when fatal of its nodes have failed.
type gate struct {
	domains [][]int // the indexes of its working nodes, by domain, the largest first
	fatal   int
	share   float64 // the fraction of all blocks that depend on it
}

// fatalDomains returns the fewest domains whose failure is fatal.
func (g gate) fatalDomains() (n int) {
	for left := g.fatal; left > 0; n++ {
		left -= len(g.domains[n])
	}
	return n
}

// branch is a list of gates with the same basic events.
type branch struct {
	subject string // what the nodes of a gate are, for people
	repair  string // what happens after a loss, for people
	gates   []gate

	node     []event // by node, in cut sets without a domain
	slowNode []event // in the others: a failed domain may take the spares with it
	domain   event   // of each domain with several nodes; zero: not considered

	// damage returns the event that a node has a damaged piece among a share of all blocks. It is nil for voters.
	damage func(node int, share float64) event
}

// shape counts the events of a cut set.
type shape struct {
	domains, nodes int
	damage         bool
}

// tree evaluates branches over the nodes of one cluster.
type tree struct {
	domainOf []int   // by node
	members  [][]int // by domain
}

// newGate groups nodes by domain.
func (t *tree) newGate(nodes []int, fatal int, share float64) gate {
	g := gate{fatal: fatal, share: share}
	for _, n := range nodes {
		if d := slices.IndexFunc(g.domains, func(d []int) bool { return t.domainOf[d[0]] == t.domainOf[n] }); d >= 0 {
			g.domains[d] = append(g.domains[d], n)
		} else {
			g.domains = append(g.domains, []int{n})
		}
	}
	slices.SortStableFunc(g.domains, func(a, b []int) int { return len(b) - len(a) })
	return g
}

// shared reports whether a node's domain has other nodes. If not, the node's event includes the domain's.
func (t *tree) shared(node int) bool { return len(t.members[t.domainOf[node]]) > 1 }

// combinations returns, for each k up to most, the sum over all choices of k of the nodes.
func combinations(events []event, most int, nodes ...[]int) []event {
	sums := make([]event, most+1)
	sums[0] = always
	for _, list := range nodes {
		for _, n := range list {
			for k := most; k > 0; k-- {
				sums[k] = sums[k].or(sums[k-1].and(events[n]))
			}
		}
	}
	return sums
}

// cuts yields the sum over a gate's minimal cut sets of each shape.
func (t *tree) cuts(b *branch, g gate, yield func(shape, event)) {
	yield(shape{nodes: g.fatal}, combinations(b.node, g.fatal, g.domains...)[g.fatal])
	if g.fatal == 0 || b.domain == (event{}) || !slices.ContainsFunc(g.domains, func(d []int) bool { return t.shared(d[0]) }) {
		return
	}
	// A cell sums the ways in which j domains and i further nodes take away lost nodes. Each step only
	// raises lost, so descending order updates the table in place.
	side := g.fatal + 1
	table := make([]event, side*side*side)
	cell := func(lost, j, i int) *event { return &table[(lost*side+j)*side+i] }
	add := func(to *event, e event) { *to = to.or(e) }
	table[0] = always
	for _, d := range g.domains {
		some := combinations(b.slowNode, min(len(d), g.fatal), d)
		for lost := g.fatal - 1; lost >= 0; lost-- {
			for j := 0; j <= lost; j++ {
				for i := 0; i+j <= lost; i++ {
					e := *cell(lost, j, i)
					if e == (event{}) {
						continue
					}
					for k := 1; k < len(some) && lost+k <= g.fatal; k++ {
						add(cell(lost+k, j, i+k), e.and(some[k]))
					}
					if t.shared(d[0]) && (i == 0 || lost+len(d) <= g.fatal) { // else a node would be superfluous
						add(cell(min(lost+len(d), g.fatal), j+1, i), e.and(b.domain))
					}
				}
			}
		}
	}
	for j := 1; j <= g.fatal; j++ {
		for i := 0; i+j <= g.fatal; i++ {
			if e := *cell(g.fatal, j, i); e != (event{}) {
				yield(shape{domains: j, nodes: i}, e)
			}
		}
	}
}

// pool holds the events that occur in the cut sets of one shape.
type pool struct {
	node, domain []event
	most         []int   // by domain: how many of its nodes one gate has
	sum          float64 // of the cut sets' frequencies, with duplicates

	top     float64 // the largest term of sum
	example gate    // its gate
}

// pools holds a pool for each shape.
type pools map[shape]*pool

func (ps pools) get(t *tree, s shape) *pool {
	if ps[s] == nil {
		ps[s] = &pool{node: make([]event, len(t.domainOf)), domain: make([]event, len(t.members)), most: make([]int, len(t.members))}
	}
	return ps[s]
}

// shapes returns the keys in a fixed order, so that sums are reproducible.
func (ps pools) shapes() []shape {
	return slices.SortedFunc(maps.Keys(ps), func(a, b shape) int {
		if a.damage != b.damage {
			if a.damage {
				return 1
			}
			return -1
		}
		return cmp.Or(a.domains-b.domains, a.nodes-b.nodes)
	})
}

func (p *pool) count(g gate, e event) {
	if p.sum += e.frequency; e.frequency > p.top {
		p.top, p.example = e.frequency, g
	}
}

// include adds the events that can occur in a gate's cut sets of a shape.
func (p *pool) include(t *tree, b *branch, g gate, s shape) {
	events := b.node
	if s.domains > 0 {
		events = b.slowNode
	}
	for _, nodes := range g.domains {
		d := t.domainOf[nodes[0]]
		p.most[d] = max(p.most[d], len(nodes))
		if t.shared(nodes[0]) && len(nodes)+(s.domains-1)*len(g.domains[0])+s.nodes >= g.fatal {
			p.domain[d] = worse(p.domain[d], b.domain)
		}
		for _, n := range nodes {
			p.node[n] = worse(p.node[n], events[n])
		}
	}
}

// bound returns an upper bound on the frequency of the pool's distinct cut sets.
func (p *pool) bound(t *tree, s shape) float64 {
	if s.damage { // gates have different blocks, so there are no duplicates
		return p.sum
	}
	row := s.nodes + 1
	all := make([]event, (s.domains+1)*row) // by domains and nodes chosen
	all[0] = always
	for d, nodes := range t.members {
		some := combinations(p.node, min(p.most[d], s.nodes), nodes)
		for at := len(all) - 1; at > 0; at-- {
			for k := 1; k < len(some) && k <= at%row; k++ {
				all[at] = all[at].or(all[at-k].and(some[k]))
			}
			if at >= row {
				all[at] = all[at].or(all[at-row].and(p.domain[d]))
			}
		}
	}
	return min(p.sum, all[len(all)-1].frequency)
}

// cause is a kind of cut set, with the gate where it is most frequent.
type cause struct {
	branch    *branch
	shape     shape
	example   gate
	frequency float64
}

// evaluate returns how often a year some gate fails, and the most frequent cause, if there is any.
func (t *tree) evaluate(branches []*branch) (frequency float64, top cause) {
	whole := pools{} // branches share cut sets too
	for _, b := range branches {
		own := pools{}
		for _, g := range b.gates {
			t.cuts(b, g, func(s shape, e event) {
				p := own.get(t, s)
				p.count(g, e)
				p.include(t, b, g, s)
				whole.get(t, s).include(t, b, g, s)
			})
			if b.damage != nil {
				t.damageCuts(b, g, own)
			}
		}
		for _, s := range own.shapes() {
			f := own[s].bound(t, s)
			if whole.get(t, s).sum += f; f > top.frequency {
				top = cause{b, s, own[s].example, f}
			}
		}
	}
	for _, s := range whole.shapes() {
		frequency += whole[s].bound(t, s)
	}
	return frequency, top
}

// damageCuts counts the cut sets in which failures use up a gate's redundancy, and a remaining piece is damaged.
func (t *tree) damageCuts(b *branch, g gate, to pools) {
	g.fatal--
	damage, remaining := event{}, -g.fatal
	for _, nodes := range g.domains {
		for _, n := range nodes {
			damage = worse(damage, b.damage(n, g.share))
			remaining++
		}
	}
	t.cuts(b, g, func(s shape, e event) {
		s.damage = true
		to.get(t, s).count(g, e.and(damage.times(float64(remaining))))
	})
}
