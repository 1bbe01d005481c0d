package queue

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/policy"
)

const (
	// nominalMemory is the most bytes that a job counts for if its demand is neither stated nor learned.
	nominalMemory = 32 << 20
	// nominalPart keeps such jobs within a quarter of a small node's memory even if they take all its CPUs.
	nominalPart = 4
)

// asked returns the least that a request needs on each node.
func asked(q *queuestate.Request) amount {
	a := q.Each
	a.CPUs = cmp.Or(a.CPUs, queuestate.CPU)
	return a
}

func width(q *queuestate.Request) int { return max(int(q.Nodes), 1) }

// demand returns what a task of a submission would take on a node.
func demand(s *queuestate.Submission, n *node) amount {
	a := asked(&s.Request)
	switch {
	case s.Request.Exclusive:
		return allocation(a, s, n.capacity)
	case a.Memory > 0:
	case s.Learned.Memory > 0 && s.Request.Deadline == 0: // a promise was made without what is learned
		a.Memory = min(s.Learned.Memory, n.capacity.Memory)
	default:
		part := min(float64(a.CPUs)/float64(max(n.capacity.CPUs, 1)), 1) / nominalPart
		a.Memory = min(nominalMemory, int64(part*float64(n.capacity.Memory)))
	}
	return a
}

func (n *node) runs(processor string) bool {
	return processor == "" || processor == cmp.Or(n.processor, policy.Untold)
}

func (n *node) has(l jobstate.Label) bool {
	if l.Processor() != "" {
		return n.runs(l.Value)
	}
	return n.Labels[l.Key] == l.Value
}

// suits reports whether the node could run a task of the request if it were empty and up.
func (n *node) suits(q *queuestate.Request) bool {
	if !fits(asked(q), amount{}, n.capacity) || !n.runs(q.Processor) || !n.within(q) ||
		len(q.On) > 0 && !slices.Contains(q.On, n.id) || slices.Contains(q.NotOn, n.id) {
		return false
	}
	for _, l := range q.Labels {
		if !n.has(l) {
			return false
		}
	}
	return true
}

// enough reports whether at least k nodes pass a test.
func enough(nodes []*node, k int, ok func(*node) bool) bool {
	for _, n := range nodes {
		if ok(n) {
			if k--; k == 0 {
				return true
			}
		}
	}
	return false
}

func possible(nodes []*node, q *queuestate.Request) bool {
	return enough(nodes, width(q), func(n *node) bool { return n.suits(q) })
}

// impossible says why a request is not possible, as a sentence without its subject. It applies one condition after the
// other, and names the first that leaves too few nodes.
func impossible(all []*node, q *queuestate.Request) string {
	k, nodes := width(q), slices.Clone(all)
	if len(nodes) < k {
		return fmt.Sprintf("asks for %d nodes, but the cluster has %d", k, len(nodes))
	}
	var kind string // kind is set once a condition has excluded a node
	var before []*node
	short := func(ok func(*node) bool) bool {
		if len(nodes) < len(all) {
			kind = "suitable "
		}
		before = slices.Clone(nodes)
		nodes = slices.DeleteFunc(nodes, func(n *node) bool { return !ok(n) })
		return len(nodes) < k
	}
	lacks := func(what string) string {
		if len(nodes) == 0 {
			return fmt.Sprintf("asks for %s, but no %snode has it", what, kind)
		}
		return fmt.Sprintf("asks for %d nodes with %s, but only %s it", k, what, have(len(nodes), kind))
	}
	tooMuch := func(what string, size func(*node) int64, text func(int64) string) string {
		largest := slices.MaxFunc(before, func(a, b *node) int { return cmp.Compare(size(a), size(b)) })
		switch {
		case len(nodes) > 0:
			return fmt.Sprintf("asks for %d nodes with %s each, but only %s that much", k, what, have(len(nodes), kind))
		case size(largest) == 0:
			return fmt.Sprintf("asks for %s, but no %snode has any", what, kind)
		}
		return fmt.Sprintf("asks for %s, but the largest %snode, %v, has %s", what, kind, largest.id, text(size(largest)))
	}

	if short(func(n *node) bool { return n.within(q) }) {
		var places []string
		if len(q.Partitions) > 0 {
			places = append(places, "partition "+strings.Join(q.Partitions, " or "))
		}
		if q.Reservation != "" {
			places = append(places, "reservation "+q.Reservation)
		}
		return fmt.Sprintf("needs more nodes than the %d in %s", len(nodes), andList(places))
	}
	if short(func(n *node) bool { return len(q.On) == 0 || slices.Contains(q.On, n.id) }) {
		if len(nodes) == 0 && kind != "" {
			return fmt.Sprintf("may run only on %s, outside its partition or reservation", nodeList(q.On))
		} else if len(nodes) == 0 {
			return fmt.Sprintf("may run only on %s, but the cluster has no such node", nodeList(q.On))
		}
		return fmt.Sprintf("asks for %d nodes, but may run only on %s", k, nodeList(idsOf(nodes)))
	}
	if short(func(n *node) bool { return !slices.Contains(q.NotOn, n.id) }) {
		if len(nodes) == 0 {
			return "excludes every node on which it could run"
		}
		return fmt.Sprintf("asks for %d nodes, but excludes all except %s", k, nodeList(idsOf(nodes)))
	}
	if short(func(n *node) bool { return n.runs(q.Processor) }) {
		return lacks("the processor " + printable.String(q.Processor))
	}
	for _, l := range q.Labels {
		if short(func(n *node) bool { return n.has(l) }) {
			return lacks("the label " + printable.String(l.Key+"="+l.Value))
		}
	}
	need := asked(q)
	for _, r := range need.Resources {
		size := func(n *node) int64 { return int64(count(n.capacity, r.Name)) }
		if short(func(n *node) bool { return size(n) >= int64(r.Count) }) {
			return tooMuch(resourceText(r), size, func(x int64) string { return fmt.Sprint(x) })
		}
	}
	cpus := func(n *node) int64 { return int64(n.capacity.CPUs) }
	if short(func(n *node) bool { return n.capacity.CPUs >= need.CPUs }) {
		return tooMuch(cpuText(need.CPUs), cpus, func(x int64) string { return cpuNumber(queuestate.CPUs(x)) })
	}
	short(func(n *node) bool { return n.capacity.Memory >= need.Memory })
	return tooMuch(sizeText(need.Memory)+" of memory", func(n *node) int64 { return n.capacity.Memory }, func(x int64) string {
		if sizeText(x) == sizeText(need.Memory) { // rounding hides the difference
			return sizeText(need.Memory-x) + " less"
		}
		return sizeText(x)
	})
}

func have(n int, kind string) string {
	if n == 1 {
		return "1 " + kind + "node has"
	}
	return fmt.Sprintf("%d %snodes have", n, kind)
}

func resourceText(r queuestate.Resource) string {
	return fmt.Sprintf("%s=%d", printable.String(r.Name), r.Count)
}

func idsOf(nodes []*node) []ids.Node {
	list := make([]ids.Node, len(nodes))
	for i, n := range nodes {
		list[i] = n.id
	}
	return list
}

// listedNodes is how many nodes a sentence names before it only counts the rest.
const listedNodes = 4

func nodeList(nodes []ids.Node) string {
	var names []string
	for _, n := range nodes[:min(len(nodes), listedNodes)] {
		names = append(names, n.String())
	}
	if len(nodes) > listedNodes {
		names = append(names, fmt.Sprintf("%d more", len(nodes)-listedNodes))
	}
	return andList(names)
}

func andList(words []string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:len(words)-1], ", ") + " and " + words[len(words)-1]
}

// unreported reports whether a member that passes a test has not told its capacity yet.
func (r *round) unreported(counts func(Node) bool) bool {
	for id, n := range r.in.Nodes {
		if counts(n) && r.node(id) == nil {
			return true
		}
	}
	return len(r.nodes) == 0
}
