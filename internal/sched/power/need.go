package power

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sched/policy"
)

// Job is a job outside the queue that waits for a node.
type Job struct {
	ID     ids.Job
	Demand jobstate.Demand
}

// Suits reports whether the node could run a job if it were awake and empty.
func (n *Node) Suits(d *jobstate.Demand) bool {
	lacks := func(l jobstate.Label) bool {
		if l.Processor() != "" {
			return l.Value != n.Processor
		}
		return n.Labels[l.Key] != l.Value
	}
	return d.Memory <= n.Memory && (d.Processor == policy.AnyProcessor || cmp.Or(d.Processor, n.Processor) == n.Processor) && !slices.ContainsFunc(d.Labels, lacks) &&
		cmp.Or(d.Only, n.ID) == n.ID && !slices.Contains(d.NotOn, n.ID) && !slices.Contains(d.Not, n.ID)
}

// spare returns the nodes that could be brought back, the quickest first and those that have failed last.
func (r *round) spare() (nodes []*Node) {
	for i := range r.Nodes {
		n := &r.Nodes[i]
		if n.Phase != Awake && (n.Phase != Asleep || n.Failure == "" || r.held(n.ID, "failed") >= retryAfter) {
			nodes = append(nodes, n)
		}
	}
	rank := func(n *Node) int {
		order := []Phase{Waking, Draining, Asleep}
		if n.Failure != "" {
			return len(order)
		}
		return slices.Index(order, n.Phase)
	}
	slices.SortStableFunc(nodes, func(a, b *Node) int { return rank(a) - rank(b) })
	return nodes
}

// findNeeds fills r.needs. A node that is waking already meets a need, so that one need wakes one node.
func (r *round) findNeeds() {
	r.needs = map[ids.Node]string{}
	spare := r.spare()
	for _, n := range spare {
		if n.Votes {
			r.need(n.ID, "it is a voter")
		} else if !r.Auto && !n.Manual {
			r.need(n.ID, switchedOff)
		}
	}
	if !r.Auto {
		return
	}
	spare = slices.DeleteFunc(spare, func(n *Node) bool { return n.Withdrawn })
	var awake []*Node
	for i := range r.Nodes {
		if n := &r.Nodes[i]; n.Phase == Awake && n.Alive && !n.Withdrawn {
			awake = append(awake, n)
		}
	}
	if r.LacksVoter {
		r.needFirst(slices.Concat(awake, spare), "it may have to replace a voter", func(n *Node) bool { return !n.Votes })
	}
	var spareIDs []ids.Node
	for _, n := range spare {
		spareIDs = append(spareIDs, n.ID)
	}
	for id, job := range r.Queue(spareIDs) {
		r.need(id, fmt.Sprintf("job %d needs it", job))
	}
	for i := range r.Unplaced {
		r.needForJob(&r.Unplaced[i], awake, spare)
	}
	if u := r.use(nil, func(n *Node) float64 { return n.UsedCPUs }); u.high() && r.lasts(0, "overloaded", overloadFor) {
		r.needFirst(spare, fmt.Sprintf("the awake nodes use %v", u), func(n *Node) bool {
			return slices.ContainsFunc(awake, func(a *Node) bool { return a.Processor == n.Processor })
		})
	}
}

func (r *round) needForJob(j *Job, awake, spare []*Node) {
	d, why := &j.Demand, fmt.Sprintf("job %d needs it", j.ID)
	if r.needFirst(awake, why, func(n *Node) bool {
		return n.serves() && n.Suits(d) && d.Memory <= n.Memory-min(n.UsedMemory, n.Memory)
	}) {
		return
	}
	r.needFirst(spare, why, func(n *Node) bool { return n.Suits(d) })
	for _, n := range awake {
		if n.Suits(d) { // asleep, it would seem to have room and be woken again
			r.need(n.ID, why)
		}
	}
}

func (r *round) need(id ids.Node, why string) { r.needs[id] = cmp.Or(r.needs[id], why) }

func (r *round) needFirst(nodes []*Node, why string, ok func(*Node) bool) bool {
	i := slices.IndexFunc(nodes, ok)
	if i >= 0 {
		r.need(nodes[i].ID, why)
	}
	return i >= 0
}
