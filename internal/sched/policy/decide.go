package policy

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// Decide chooses a node for a job: for a new one, or whether one that runs on
// in.At should move. An unknown policy is taken as the default.
func Decide(in Inputs) Decision {
	in = sane(in)
	loads, refused := looked(in)
	m := open(&in, loads)
	prices, totals := make([]Price, len(loads)), make([]float64, len(loads))
	terms := make([]ResourcePrice, 0, 4*len(loads))
	for i := range loads {
		from := len(terms)
		m.price(i, func(resource string, x float64) {
			terms = append(terms, ResourcePrice{resource, x})
			totals[i] += x
		})
		prices[i] = Price{Node: loads[i].Node, Prices: terms[from:len(terms):len(terms)], Total: totals[i]}
	}
	d := Decision{Policy: in.Policy, Seed: in.Seed}
	if i := m.pick(totals, -1); i >= 0 {
		d.Chosen = loads[i].Node
		if j := m.pick(totals, i); j >= 0 {
			d.RunnerUp = loads[j].Node
		}
	}
	slices.SortFunc(prices, func(a, b Price) int {
		if c := cmp.Compare(a.Total, b.Total); c != 0 {
			return c
		}
		return m.nearer(a.Node, b.Node)
	})
	d.Candidates = append(prices, refused...)
	if len(d.Candidates) < len(in.Loads) {
		seen := make(map[ids.Node]bool, len(d.Candidates))
		for _, p := range d.Candidates {
			seen[p.Node] = true
		}
		in.Loads = slices.DeleteFunc(in.Loads, func(l Load) bool { return !seen[l.Node] })
	}
	d.Inputs = in
	return d
}

// Choose returns what Decide chooses, without the receipt, for who decides often.
// in must be as Decide leaves it in a decision: in order, with nothing senseless,
// and only with nodes that may be taken.
func Choose(in *Inputs) ids.Node {
	m := open(in, in.Loads)
	i, _ := m.choose()
	if i < 0 {
		return 0
	}
	return in.Loads[i].Node
}

// choose returns the index of the load to take, -1 for none, and what the job
// saves there against where it runs.
func (m *market) choose() (at int, saves float64) {
	var room [16]float64
	totals, here := room[:0], 0.0
	for i := range m.loads {
		t := 0.0
		m.price(i, func(_ string, x float64) { t += x })
		totals = append(totals, t)
		if m.loads[i].Node == m.in.At {
			here = t
		}
	}
	if at = m.pick(totals, -1); at >= 0 {
		saves = here - totals[at]
	}
	return at, saves
}

// pick returns the index of the one to take by the prices of all loads but skip,
// or -1: the first by breakTie of those that cost the same as the least.
func (m *market) pick(totals []float64, skip int) int {
	least, best := math.Inf(1), -1
	for i, t := range totals {
		if i != skip {
			least = min(least, t)
		}
	}
	if m.in.Policy == Unum {
		least += Tie
	}
	for i, t := range totals {
		if i != skip && t <= least && (best < 0 || m.breakTie(&m.loads[i], &m.loads[best]) < 0) {
			best = i
		}
	}
	return best
}

// breakTie orders two nodes that cost the same.
func (m *market) breakTie(a, b *Load) int {
	if m.in.Demand.Child && m.in.Policy == Unum {
		if c := cmp.Compare(math.Round(a.Jobs())/a.CPUs, math.Round(b.Jobs())/b.CPUs); c != 0 { // rounded, to ignore the daemons' work
			return c
		}
	}
	return m.nearer(a.Node, b.Node)
}

// sane returns in with its slices copied, ordered and without doubles, nonsense
// taken out, and the defaults filled in.
func sane(in Inputs) Inputs {
	in.Policy = in.Policy.Known()
	for _, list := range []*[]ids.Node{&in.Exclude, &in.NotOn, &in.NoRoom, &in.Crowded} {
		*list = slices.Clone(*list)
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
	in.Demand.CPUs, in.Demand.Age, in.Demand.Overhead = amount(in.Demand.CPUs), amount(in.Demand.Age), amount(in.Demand.Overhead)
	in.Loads = slices.Clone(in.Loads)
	for i := range in.Loads {
		l := &in.Loads[i]
		l.CPUs, l.Speed = amount(l.CPUs), amount(l.Speed)
		l.Runnable, l.Used, l.PendingJobs = amount(l.Runnable), min(amount(l.Used), 1), amount(l.PendingJobs)
		l.MemStall = min(amount(l.MemStall), 1)
		l.Age = max(l.Age, 0)
	}
	// Of two samples of one node the younger counts.
	order := func(a, b Load) int { return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Age, b.Age)) }
	if !slices.IsSortedFunc(in.Loads, order) {
		slices.SortStableFunc(in.Loads, order)
	}
	in.Loads = slices.CompactFunc(in.Loads, func(a, b Load) bool { return a.Node == b.Node })
	in.Loads = slices.DeleteFunc(in.Loads, func(l Load) bool { return l.Node == 0 })
	in.Nodes = min(max(in.Nodes, len(in.Loads)), maxNodes)
	if in.Limit = amount(in.Limit); in.Limit == 0 {
		var l Limit
		for _, x := range in.Loads {
			l.Observe(x.Sharers(), 0)
		}
		in.Limit = l.Value()
	}
	in.Limit = max(in.Limit, 1)
	return in
}

// amount returns x if it makes sense as one, or 0.
func amount(x float64) float64 {
	if x > 0 && x < 1e12 { // false for NaN
		return x
	}
	return 0
}

// sample is how many of more than Few nodes Unum looks at.
func sample(nodes int) int { return bits.Len(uint(nodes)) }

// looked returns the loads to be priced and the nodes that were refused: all, or
// under Unum with more than Few nodes home and as many others, in an order drawn
// by the seed, as a logarithm of their number.
func looked(in Inputs) (loads []Load, refused []Price) {
	want, distance := len(in.Loads), func(i int) uint64 { return uint64(i) }
	if in.Nodes > Few && in.Policy == Unum {
		want, distance = min(want, sample(in.Nodes)), func(i int) uint64 { return in.distance(in.Loads[i].Node) }
	}
	type draw struct {
		distance uint64
		load     int
	}
	taken, out := make([]draw, 0, want+1), []draw(nil) // the nearest so far, in order; those refused
	for i := range in.Loads {
		d := draw{distance(i), i}
		if len(taken) == want && d.distance >= taken[want-1].distance {
			continue
		}
		if refuse(&in, &in.Loads[i]) != "" {
			out = append(out, d)
			continue
		}
		at, _ := slices.BinarySearchFunc(taken, d, func(a, b draw) int { return cmp.Compare(a.distance, b.distance) })
		taken = slices.Insert(taken, at, d)[:min(len(taken)+1, want)]
	}
	for _, d := range out {
		if len(taken) < want || d.distance < taken[want-1].distance { // the others were not looked at
			refused = append(refused, Price{Node: in.Loads[d.load].Node, Refused: refuse(&in, &in.Loads[d.load])})
		}
	}
	loads = make([]Load, len(taken))
	for i, d := range taken {
		loads[i] = in.Loads[d.load]
	}
	return loads, refused
}

// refuse returns why a job must not go to l's node whatever the price, or "".
func refuse(in *Inputs, l *Load) string {
	switch {
	case in.Demand.Processor != "" && in.Demand.Processor != AnyProcessor && in.Demand.Processor != l.Runs():
		return OtherProcessor(l.Runs(), in.Demand.Processor)
	case slices.Contains(in.NotOn, l.Node):
		return "it was left out by --not-on"
	case slices.Contains(in.NoRoom, l.Node):
		return "the queue cannot place the job there now"
	case slices.Contains(in.Exclude, l.Node):
		return "it has refused this job"
	case slices.Contains(in.Crowded, l.Node):
		return "it or its failure domain has more replicas of the service, one has just failed there, or the services that share its files are elsewhere"
	case l.Stale() && l.Node != in.Home && l.Node != in.At: // home knows itself
		return fmt.Sprintf("its load is %.1f s old", l.Age.Seconds())
	case l.CPUs < leastCPUs:
		return "it reports no CPU"
	case in.Demand.Fits && l.MemTotal > 0 && in.Demand.Memory > l.MemTotal-min(l.MemUsed, l.MemTotal):
		// What is only promised is priced: the job that it was for may have ended.
		return fmt.Sprintf("%s of memory asked, %s free", size(in.Demand.Memory), size(l.MemTotal-min(l.MemUsed, l.MemTotal)))
	}
	for _, need := range in.Demand.Counts {
		if has := count(l, need.Name); has.Used > has.Total || need.Used > has.Total-has.Used {
			return fmt.Sprintf("%d of %s asked, %d free", need.Used, need.Name, has.Total-min(has.Used, has.Total))
		}
	}
	return ""
}

// distance orders nodes that cost the same: where the job runs first, then home,
// then by a hash of seed and node.
func (in *Inputs) distance(n ids.Node) uint64 {
	switch n {
	case in.At:
		return 0
	case in.Home:
		return 1
	}
	return max(mix(in.Seed^mix(uint64(n))), 2)
}

// nearer compares the distances of two nodes.
func (m *market) nearer(a, b ids.Node) int {
	return cmp.Or(cmp.Compare(m.in.distance(a), m.in.distance(b)), cmp.Compare(a, b))
}

// mix is the finalizer of splitmix64: it spreads every bit over all.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// size prints bytes for people.
func size(b uint64) string {
	switch {
	case b >= 1<<30:
		return fmt.Sprintf("%.1f GiB", float64(b)/(1<<30))
	case b >= 1<<20:
		return fmt.Sprintf("%.0f MiB", float64(b)/(1<<20))
	}
	return fmt.Sprintf("%d bytes", b)
}
