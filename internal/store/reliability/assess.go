package reliability

import (
	"fmt"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// State says whether an outcome has an estimate.
type State string

// The states.
const (
	Estimated State = "estimated"
	Unknown   State = "unknown" // it may have happened already
	Failed    State = "failed"  // it has happened
)

// Outcome is the risk of one top event. Unless its state is Estimated, it survives nothing and is certain.
type Outcome struct {
	State State
	// Nodes is how many nodes can fail at once, whichever they are. It also counts disks, because a node
	// has one piece of a block and does not survive its first disk.
	Nodes     int
	Domains   int     // likewise
	Frequency float64 // events a year
	Weakest   string  // the most likely cause, or the reason for the state, in sentences
}

// Probability returns the probability of at least one event in a year.
func (o Outcome) Probability() float64 { return -math.Expm1(-o.Frequency) }

// Result is the assessment of a volume.
type Result struct {
	// Loss is the loss of a block, or of every replica of the metadata.
	Loss Outcome
	// Outage means that a block is unreadable or a group has no quorum, for however long.
	Outage Outcome
	// Recovery is the permanent loss of a quorum, and perhaps of the last writes.
	Recovery Outcome
}

// Assess assesses the volume with that index, as if the nodes that are down or behind stayed so for a year.
func (m *Model) Assess(volume int) Result {
	v := m.cluster.Volumes[volume]
	key := fmt.Sprint(v.Voters, v.Metadata)
	for _, p := range v.Parts {
		key += p.Layout.String() + ";"
	}
	if r, done := m.results[key]; done {
		return r
	}
	loss, outage, recovery := m.newTop(false), m.newTop(true), m.newTop(false)
	for _, p := range v.Parts {
		loss.addHolders(p.Layout)
		outage.addHolders(p.Layout)
	}
	loss.addMetadata(v)
	outage.addVoters(v.Voters)
	recovery.addVoters(v.Voters)
	m.results[key] = Result{loss.outcome(), outage.outcome(), recovery.outcome()}
	return m.results[key]
}

// top builds the fault tree of one top event.
type top struct {
	*Model
	outages  bool // temporary failures count
	branches []*branch
	out      Outcome
}

func (m *Model) newTop(outages bool) *top {
	return &top{Model: m, outages: outages, out: Outcome{State: Estimated, Nodes: len(m.nodes), Domains: len(m.members)}}
}

// giveUp records why there is no estimate. The first reason stands, unless a later one is certain.
func (t *top) giveUp(s State, format string, args ...any) {
	if t.out.State == Estimated || t.out.State == Unknown && s == Failed {
		t.out = Outcome{State: s, Frequency: math.Inf(1), Weakest: fmt.Sprintf(format, args...)}
	}
}

// addGate adds a gate that needs so many of a set's nodes. complete says that nodes that are behind do not count.
func (t *top) addGate(b *branch, set holderSet, needed int, complete bool) {
	var working []int
	var down, behind []ids.Node
	for _, id := range set.nodes {
		switch i, known := t.index[id]; {
		case !known || t.nodes[i].Down:
			down = append(down, id)
		case complete && t.nodes[i].Behind:
			behind = append(behind, id)
		default:
			working = append(working, i)
		}
	}
	switch {
	case len(working) >= needed:
		g := t.newGate(working, len(working)-needed+1, set.share)
		b.gates = append(b.gates, g)
		t.out.Nodes, t.out.Domains = min(t.out.Nodes, g.fatal-1), min(t.out.Domains, g.fatalDomains()-1)
	case len(set.nodes) < needed:
		t.giveUp(Unknown, "Too few of the %s are known.", b.subject)
	case len(working)+len(behind) >= needed:
		t.giveUp(Unknown, "Too many of the %s are under repair (%s) to tell what remains; unum fsck checks every block.", b.subject, Names(behind))
	case t.outages:
		t.giveUp(Failed, "Too many of the %s are down (%s).", b.subject, Names(down))
	default:
		t.giveUp(Unknown, "Too many of the %s are down (%s), and may not return.", b.subject, Names(down))
	}
}

func (t *top) addHolders(l Layout) {
	if i := slices.IndexFunc(t.nodes, func(n node) bool { return n.Lost }); i >= 0 {
		t.giveUp(Unknown, "%v needs blocks that no node can supply; unum fsck names the files.", t.nodes[i].ID)
	}
	build := func(spare bool) *branch {
		b := t.newBranch(true, t.outages, spare)
		b.subject, b.damage = fmt.Sprintf("holders of a block with %v", l), t.damage(l)
		for _, set := range t.spread(l).sets {
			t.addGate(b, set, l.Data, true)
		}
		return b
	}
	spares, live := t.spares(l), t.liveStores()
	branches := []*branch{build(spares > 0)}
	if spares > 0 {
		b := t.exhaustion(true, live, spares+l.Width-l.Data+1)
		b.damage = t.damage(l)
		branches = append(branches, b)
	}
	if spares > 0 && spares < min(len(live)-l.Width, maxSpares) {
		// A large cluster with little room soon runs out of spares, but is no worse off than without any.
		without := []*branch{build(false)}
		with, _ := t.evaluate(branches)
		if f, _ := t.evaluate(without); f < with {
			branches = without
		}
	}
	t.branches = append(t.branches, branches...)
}

// addMetadata adds the loss of all replicas of a volume's metadata, unless that would lose a block anyway.
func (t *top) addMetadata(v Volume) {
	if len(v.Metadata) == 0 {
		return
	}
	for _, p := range v.Parts {
		for _, set := range t.spread(p.Layout).sets {
			others := slices.DeleteFunc(slices.Clone(set.nodes), func(n ids.Node) bool { return slices.Contains(v.Metadata, n) })
			if len(others) < p.Layout.Data {
				return
			}
		}
	}
	b := t.newBranch(false, false, false) // a replica is not replaced once the majority is lost
	b.subject = "replicas of the metadata"
	t.addGate(b, holderSet{nodes: v.Metadata}, 1, false)
	t.branches = append(t.branches, b)
}

func (t *top) addVoters(groups [][]ids.Node) {
	var sets [][]ids.Node
	for _, g := range groups {
		sets = append(sets, slices.Sorted(slices.Values(g)))
	}
	slices.SortFunc(sets, slices.Compare)
	for _, voters := range slices.CompactFunc(sets, slices.Equal) {
		var eligible []int
		for i, n := range t.nodes {
			if !n.Down && (n.Stores || slices.Contains(voters, n.ID)) {
				eligible = append(eligible, i)
			}
		}
		spares, majority := min(len(eligible)-len(voters), maxSpares), len(voters)/2+1
		b := t.newBranch(false, t.outages, spares > 0)
		b.subject = "voters"
		t.addGate(b, holderSet{nodes: voters}, majority, false)
		if t.branches = append(t.branches, b); spares > 0 {
			t.branches = append(t.branches, t.exhaustion(false, eligible, spares+len(voters)-majority+1))
		}
	}
}

// exhaustion returns the branch in which nodes fail in turn, faster than they are replaced, until no spare remains.
func (t *top) exhaustion(holders bool, nodes []int, fatal int) *branch {
	b := t.newBranch(holders, t.outages, false)
	b.subject, b.repair = "nodes", "The first failures use up the spare nodes."
	b.gates = []gate{t.newGate(nodes, fatal, 1)}
	b.domain = event{} // the other branch counts on no spare when a domain has failed
	return b
}

func (t *top) outcome() Outcome {
	if t.out.State == Estimated {
		var c cause
		t.out.Frequency, c = t.evaluate(t.branches)
		t.out.Weakest = t.explain(c)
	}
	return t.out
}
