package queue

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// ownerIsBack is the reason of every order that empties a reclaimed node.
const ownerIsBack = "the owner of its node is using that machine"

// reclaimed returns a node of the task whose owner is using it, or 0.
func (r *round) reclaimed(t *task) ids.Node {
	if i := slices.IndexFunc(t.Nodes, func(n ids.Node) bool { return r.in.Nodes[n].Status == Reclaimed }); i >= 0 {
		return t.Nodes[i]
	}
	return 0
}

// vacate handles the tasks on reclaimed nodes, which those nodes have frozen already. A task is first suspended, so that
// it waits in the fair order for room to migrate to. If none appears, it is evicted, provided that it allows that.
func (r *round) vacate() {
	for i := range r.tasks {
		t := &r.tasks[i]
		id := r.reclaimed(t)
		if id == 0 || t.Want > queuestate.Suspend || r.full() {
			continue
		}
		r.note(t.Job, func() Reason {
			return Reason{Code: Preempted, Text: "is frozen while the owner of " + id.String() + " uses that machine"}
		})
		order := queuestate.Order{Job: t.Job, Want: queuestate.Evict, Why: ownerIsBack}
		switch n := r.node(id); {
		case t.sub.Request.Interactive: // it cannot run again
		case len(t.Nodes) > 1: // a gang can be neither suspended nor moved
			if t.sub.Request.Preemptible {
				r.order(order)
			}
		case !t.running() || n == nil:
		case t.Want == queuestate.Run:
			order.Want = queuestate.Suspend
			r.order(order)
		case t.sub.Request.Preemptible || t.sub.Request.Checkpoints && !t.Unsavable:
			if !n.moving && (!r.movable(t) || r.reached(t.Changed+int64(worthMoving))) {
				r.order(order)
			}
		}
	}
}
