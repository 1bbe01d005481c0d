package voters

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// RepairsPerNode bounds the replicas that a node receives at a time.
	RepairsPerNode = 16
	// BalancesPerNode is that bound for moves that replace no missing replica.
	BalancesPerNode = 4
	// MaxMoves bounds one plan, so that it fits into a command.
	MaxMoves = 256
)

// Volume is where a volume's replicas are.
type Volume struct {
	ID     ids.Volume
	Voters []ids.Node // after its last finished move; empty: every member still has a replica
	Target []ids.Node // of its unfinished move, if any
}

func (v *Volume) planned() []ids.Node {
	if len(v.Target) > 0 {
		return v.Target
	}
	return v.Voters
}

// Move gives a volume new voters.
type Move struct {
	Volume ids.Volume
	Target []ids.Node // sorted
}

// Place returns the voters of a new volume. If too few members are alive, it also takes those of like, the voters of
// a group that has a majority.
func Place(members []Member, volumes []Volume, like []ids.Node) []ids.Node {
	return newPlanner(members, volumes).choose(nil, nil, like)
}

// Plan returns the moves to begin now; like is as for Place. It replaces missing replicas first, then separates those
// that share a failure domain, and then evens out the number of replicas on the nodes. Repeated after each finished
// move, it reaches a placement that needs none.
func Plan(members []Member, volumes []Volume, like []ids.Node) []Move {
	p := newPlanner(members, volumes)
	var sound []*Volume
	for i := range volumes {
		v := &volumes[i]
		switch {
		case len(p.moves) == MaxMoves:
			return p.moves
		case len(v.Voters) > 0 && !p.viable(v):
		case p.complete(v.planned()):
			if len(v.Target) == 0 && p.alive(v.Voters) == len(v.Voters) {
				sound = append(sound, v)
			}
		case len(v.Voters) == 0 && v.ID == 0: // every node would notice a needless election
			p.begin(v, p.choose(v.Target, like, like), RepairsPerNode)
		case len(v.Voters) == 0:
			p.begin(v, p.choose(v.Target, nil, like), RepairsPerNode)
		default:
			p.begin(v, p.choose(v.planned(), v.Voters, v.Voters), RepairsPerNode)
		}
	}
	if len(sound) > 0 && sound[0].ID == 0 { // likewise, and it is often the largest
		sound = append(sound[1:], sound[0])
	}
	total := 0
	for _, n := range p.spares {
		total += n.load
	}
	for _, gains := range []func(from, to *node, others []ids.Node) bool{
		func(from, to *node, others []ids.Node) bool { return p.crowd(to, others) < p.crowd(from, others) },
		// Replicas that leave a node below the mean would have to be replaced again.
		func(from, to *node, _ []ids.Node) bool {
			return from.load*len(p.spares) > total && from.load >= to.load+2
		},
		func(from, to *node, _ []ids.Node) bool { return from.load >= to.load+2 },
	} {
		sound = slices.DeleteFunc(sound, func(v *Volume) bool { return p.swap(v, gains) })
	}
	return p.moves
}

// node is a member with its share of the replicas.
type node struct {
	Member
	domain   int
	load     int // planned replicas
	incoming int // those that it is receiving
}

type planner struct {
	by      map[ids.Node]*node
	spares  []*node // the live storage nodes that stay, least loaded first
	reserve []*node // likewise the witnesses
	seats   int
	domains int // of the spares
	moves   []Move
}

func newPlanner(members []Member, volumes []Volume) *planner {
	p := &planner{by: make(map[ids.Node]*node, len(members))}
	domains := map[string]int{}
	storing, witness := 0, false
	for i, m := range members {
		n := &node{Member: m, domain: cmp.Or(domains[m.Domain], i+1), load: m.Load}
		if m.Domain != "" {
			domains[m.Domain] = n.domain
		}
		if p.by[m.ID] = n; m.Leaving {
			continue
		}
		storing, witness = storing+rank(!m.Witness), witness || m.Witness
		if m.Alive && m.Witness {
			p.reserve = append(p.reserve, n)
		} else if m.Alive {
			p.spares = append(p.spares, n)
		}
	}
	p.seats = Seats(storing, witness)
	used := map[int]bool{}
	for _, n := range p.spares {
		used[n.domain] = true
	}
	p.domains = len(used)
	for i := range volumes {
		v := &volumes[i]
		p.count(v, v.planned(), 1)
	}
	p.sort()
	return p
}

func (p *planner) sort() {
	for _, list := range [][]*node{p.spares, p.reserve} {
		slices.SortFunc(list, func(a, b *node) int { return cmp.Or(a.load-b.load, cmp.Compare(a.ID, b.ID)) })
	}
}

// count adds a volume's planned replicas to the nodes' numbers, or takes them away.
func (p *planner) count(v *Volume, target []ids.Node, sign int) {
	for _, id := range target {
		if n := p.by[id]; n != nil {
			n.load += sign
			if p.receives(v, id) {
				n.incoming += sign
			}
		}
	}
}

// receives reports whether a node would have to copy a volume. A move that lacks a majority copies nothing, so it must
// not hold up others.
func (p *planner) receives(v *Volume, n ids.Node) bool {
	return !slices.Contains(v.Voters, n) && p.alive(v.Voters) > 0 && p.viable(v)
}

func (p *planner) alive(list []ids.Node) (alive int) {
	for _, id := range list {
		alive += rank(p.by[id] != nil && p.by[id].Alive)
	}
	return alive
}

// viable reports whether a volume may have a leader. Former members do not count, because their removal has either
// left a majority or was part of a recovery.
func (p *planner) viable(v *Volume) bool {
	members := func(list []ids.Node) (n int) {
		for _, id := range list {
			n += rank(p.by[id] != nil)
		}
		return n
	}
	majority := func(list []ids.Node) bool { return 2*p.alive(list) > members(list) }
	return majority(v.Voters) || (p.alive(v.Voters) > 0 || members(v.Voters) == 0) && majority(v.Target)
}

// complete reports whether a list has the right number of voters, none of which should be replaced.
func (p *planner) complete(list []ids.Node) bool {
	return len(list) == p.seats && !slices.ContainsFunc(list, func(id ids.Node) bool {
		n := p.by[id]
		return n == nil || n.Leaving || n.Missed || n.Witness
	})
}

// crowd counts the other nodes of a list that share n's failure domain.
func (p *planner) crowd(n *node, list []ids.Node) (same int) {
	for _, id := range list {
		same += rank(id != n.ID && p.by[id].domain == n.domain)
	}
	return same
}

// leastCrowd returns how many nodes of a list of spares the emptiest failure domain has.
func (p *planner) leastCrowd(list []ids.Node) int {
	least, used := len(list), 0
	for i, id := range list {
		least = min(least, 1+p.crowd(p.by[id], list))
		used += rank(p.crowd(p.by[id], list[:i]) == 0)
	}
	if used < p.domains {
		return 0
	}
	return least
}

// choose returns the voters that a volume should have. It keeps those of planned that need no replacement, prefers
// those of holders among equal replacements, and falls back on the unresponsive nodes of voting.
func (p *planner) choose(planned, holders, voting []ids.Node) []ids.Node {
	var out []ids.Node
	keep := func(list []ids.Node, limit int, ok func(*node) bool) {
		for _, id := range list {
			if n := p.by[id]; n != nil && !n.Leaving && len(out) < limit && ok(n) && !slices.Contains(out, id) {
				out = append(out, id)
			}
		}
	}
	fill := func(candidates []*node) {
		for len(out) < p.seats {
			var best *node
			least, floor := 0, 2 // no candidate costs less than floor
			if slices.ContainsFunc(holders, func(id ids.Node) bool { return p.by[id] != nil && p.by[id].Alive && !slices.Contains(out, id) }) {
				floor = 0
			}
			for _, n := range candidates {
				if slices.Contains(out, n.ID) {
					continue
				}
				cost := 4*p.crowd(n, out) + 2*rank(!slices.Contains(holders, n.ID)) + rank(n.incoming >= RepairsPerNode)
				if best == nil || cost < least {
					best, least = n, cost
				}
				if least == floor {
					break
				}
			}
			if best == nil {
				return
			}
			out = append(out, best.ID)
		}
	}
	shrink := func(to int) {
		for len(out) > to {
			worst := slices.MaxFunc(out, func(x, y ids.Node) int {
				a, b := p.by[x], p.by[y]
				// A planned node's load includes this volume, so loads alone would move the replica back and forth.
				added := rank(!slices.Contains(planned, x)) - rank(!slices.Contains(planned, y))
				return cmp.Or(rank(!a.Alive)-rank(!b.Alive), rank(a.Witness)-rank(b.Witness), p.crowd(a, out)-p.crowd(b, out), added, a.load-b.load, cmp.Compare(x, y))
			})
			out = slices.DeleteFunc(out, func(id ids.Node) bool { return id == worst })
		}
	}
	keep(planned, len(planned), func(n *node) bool { return !n.Witness && !n.Missed })
	shrink(p.seats)
	fill(p.spares)
	keep(voting, p.seats, func(n *node) bool { return !n.Witness && !n.Missed })
	keep(slices.Concat(planned, voting), p.seats, func(n *node) bool { return n.Witness && !n.Missed })
	fill(p.reserve)
	keep(voting, p.seats, func(n *node) bool { return !n.Witness })
	keep(voting, p.seats, func(*node) bool { return true })
	if len(out) == 4 { // they tolerate no more failures than three
		shrink(3)
	}
	slices.Sort(out)
	return out
}

// begin adds a move to the plan, unless it changes nothing or a node would receive more than limit replicas at a time.
func (p *planner) begin(v *Volume, target []ids.Node, limit int) bool {
	stores := slices.ContainsFunc(target, func(id ids.Node) bool { return !p.by[id].Witness && p.by[id].Alive })
	if !stores || len(p.moves) == MaxMoves || slices.Equal(target, v.planned()) || slices.ContainsFunc(target, func(id ids.Node) bool {
		return p.by[id].incoming >= limit && p.receives(v, id) && !slices.Contains(v.Target, id)
	}) {
		return false
	}
	p.count(v, v.planned(), -1)
	p.count(&Volume{Voters: v.Voters, Target: target}, target, 1)
	p.sort()
	p.moves = append(p.moves, Move{v.ID, target})
	return true
}

// swap moves one replica of a volume, if that gains something and puts no more replicas into one failure domain.
func (p *planner) swap(v *Volume, gains func(from, to *node, others []ids.Node) bool) bool {
	if len(p.moves) == MaxMoves {
		return false
	}
	var from *node
	var others [4]ids.Node
	var target []ids.Node
	for i, id := range v.Voters {
		n, rest := p.by[id], append(append(others[:0], v.Voters[:i]...), v.Voters[i+1:]...)
		if from != nil && n.load <= from.load {
			continue
		}
		crowd := p.crowd(n, rest)
		even := crowd == 0 || crowd <= p.leastCrowd(rest)
		for _, spare := range p.spares {
			if even && spare.load+2 > n.load { // neither this nor a later one gains anything
				break
			}
			if spare.incoming < BalancesPerNode && gains(n, spare, rest) && p.crowd(spare, rest) <= crowd && !slices.Contains(v.Voters, spare.ID) {
				from, target = n, sorted(append(slices.Clip(rest), spare.ID))
				break
			}
		}
	}
	return from != nil && p.begin(v, target, BalancesPerNode)
}

// rank turns a condition into 0 or 1.
func rank(b bool) int {
	if b {
		return 1
	}
	return 0
}
