package queue

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/consent"
)

const (
	// worthMoving is how long a task must have run or been suspended before it migrates, and how long it must still be
	// allowed to run. Shorter waits usually end by themselves sooner than a migration pays.
	worthMoving = 10 * time.Second
	// stuckTime is how long a task stays where it is after a migration has failed.
	stuckTime = 5 * time.Minute
)

// movable reports whether a task may be ordered to migrate. Its node may still find that it cannot.
func (r *round) movable(t *task) bool {
	q := &t.sub.Request
	if !t.running() || t.Want > queuestate.Suspend || q.Exclusive || q.Interactive || q.Visitor != nil || len(q.On) > 0 || len(t.Each.Resources) > 0 ||
		q.Movable == jobstate.MovableNo {
		return false
	}
	n := r.node(t.Nodes[0])
	if n == nil || n.Status == Down || n.moving || n.booked() {
		return false
	}
	if t.Stuck != 0 && t.Stuck <= r.now && !r.reached(t.Stuck+int64(stuckTime)) {
		return false
	}
	return n.Status == Reclaimed || !firm(t.sub) && r.reached(t.Changed+int64(worthMoving)) && t.expiry(q.Time) > r.now+int64(worthMoving)
}

// consents reports whether somebody has allowed the scheduler to migrate a task. Only the task's node knows whether it is a
// Slurm script, and refuses the order then.
func (r *round) consents(t *task) bool {
	return r.in.Moves == nil || r.reclaimed(t) != 0 ||
		r.in.Moves.WhyNotBalance(consent.Job{Choice: t.sub.Request.Movable, Queued: true, Partition: t.Partition}) == ""
}

// reached reports whether a time has come, and otherwise asks for a round then.
func (r *round) reached(at int64) bool {
	r.wake(at)
	return r.now >= at
}

// mover returns a candidate that asks for a task's allocation and remaining time on any other node.
func (r *round) mover(t *task) *candidate {
	sub := *t.sub
	sub.Request.Each, sub.Request.NotOn = t.Each, slices.Concat(sub.Request.NotOn, t.Nodes, t.Declined)
	if limit := sub.Request.Time; limit > 0 { // the migration itself takes time
		sub.Request.Time = max(min(t.expiry(limit)-r.now, limit-t.Ran), 0) + int64(evictTime)
	}
	return &candidate{sub: &sub, user: t.user}
}

// destinations returns the nodes that have free room for a mover. A task cannot yield while it migrates, so it stays
// away from nodes with bookings.
func (r *round) destinations(m *candidate) []*node {
	return slices.DeleteFunc(slices.Clone(r.open), func(n *node) bool {
		return n.moving || n.booked() || !n.hasRoom(m) || n.resumesFirst(m) || !r.backfills(m, n) || !r.measuredFits(m, n, 0)
	})
}

// move orders a migration, and allocates the room on its destination.
func (r *round) move(t *task, to *node, receipt []byte, why string) {
	from := r.node(t.Nodes[0])
	r.enterReservation(r.mover(t), to)
	r.order(queuestate.Order{Job: t.Job, Want: queuestate.Move, Why: why, Move: &queuestate.Transfer{To: to.id, Receipt: receipt}})
	r.bytes += len(receipt)
	t.Move = &queuestate.Transfer{To: to.id, Suspended: t.Want == queuestate.Suspend}
	if t.Want, t.Why = queuestate.Move, why; t.Move.Suspended {
		t.Changed = r.now
		t.charge(1)
		t.user.hold(0, cpusOf(t.Each))
	}
	r.transfer(t, from)
	r.findOpen()
}

// transfer accounts for a migration: the task's room on its node becomes free, and that on its destination is taken.
func (r *round) transfer(t *task, from *node) {
	from.moving, from.leaving = true, plus(from.leaving, t.held(from))
	if to := r.node(t.Move.To); to != nil {
		arrival := &task{Task: t.Task, sub: t.sub, user: t.user}
		arrival.Nodes, arrival.Move = []ids.Node{to.id}, &queuestate.Transfer{To: to.id}
		to.moving, to.tasks = true, append(to.tasks, arrival)
		to.used, to.unseen = plus(to.used, t.on(to)), plus(to.unseen, t.Each)
	}
}

// resumeElsewhere migrates a suspended task to a node with free room, and reports whether it did.
func (r *round) resumeElsewhere(c *candidate) bool {
	if !c.suspended() || len(r.open) == 0 || !r.consents(c.task) || !r.movable(c.task) {
		return false
	}
	m := r.mover(c.task)
	fit := r.destinations(m)
	if len(fit) == 0 {
		return false
	}
	why := "it was suspended there, and this node had room"
	if r.in.Nodes[c.task.Nodes[0]].Status == Reclaimed {
		why = ownerIsBack
	}
	nodes, receipt := r.choose(m, c.task.Job, fit)
	r.move(c.task, nodes[0], receipt, why)
	r.served(c, func() Reason {
		return Reason{Code: Starting, Text: "is about to resume on " + nodes[0].id.String(), Start: r.now}
	})
	return true
}

// awaitMoves claims the room that the migrations of an earlier round are making for the candidate, and reports whether it did.
func (r *round) awaitMoves(c *candidate) bool {
	ordered := func(t *task) bool { return t.Want == queuestate.Move && c.includes(t.heir()) }
	for _, n := range r.nodes {
		if n.moving && n.leaving.CPUs > 0 && c.usable(n) && fits(c.need(n), n.afterEvictions(), n.capacity) && slices.ContainsFunc(n.tasks, ordered) {
			r.claim(c, []*node{n})
			return true
		}
	}
	return false
}

// relocation is a planned migration.
type relocation struct {
	t  *task
	to *node
}

// makeRoomByMoving migrates other tasks to free room elsewhere so that the first waiting candidate fits, and reports
// whether it did. That costs their users nothing, so it needs no greater right.
func (r *round) makeRoomByMoving(c *candidate) bool {
	if len(r.open) == 0 || r.reserver != nil || urgency(c.sub) < 0 || c.suspended() || c.width() > 1 || c.booking != nil || c.user.fruitless >= fruitlessSearches {
		return false
	}
	var best []relocation
	for _, n := range r.nodes {
		if !c.usable(n) || n.moving || n.resumesFirst(c) {
			continue
		}
		if plan := r.relocations(c, n); len(plan) > 0 && (best == nil || len(plan) < len(best)) {
			best = plan
		}
	}
	if best == nil || len(r.plan.Decision.Orders)+len(best) > queuestate.MaxDecision {
		return false
	}
	for _, p := range best {
		r.move(p.t, p.to, nil, fmt.Sprintf("%s%d, which needs its node", forJob, c.job()))
	}
	r.claim(c, []*node{r.node(best[0].t.Nodes[0])})
	return true
}

// relocations returns migrations that make room for the candidate on a node, or nil. Small tasks go first, because they
// move fastest.
func (r *round) relocations(c *candidate, n *node) (plan []relocation) {
	need, used := c.need(n), n.afterEvictions()
	tasks := slices.DeleteFunc(slices.Clone(n.tasks), func(t *task) bool { return t.Want != queuestate.Run || !r.consents(t) || !r.movable(t) })
	slices.SortStableFunc(tasks, func(a, b *task) int { return cmp.Compare(a.Each.Memory, b.Each.Memory) })
	freed := int64(0)
	for _, t := range tasks {
		if fits(need, used, n.capacity) {
			break
		}
		if fit := r.destinations(r.mover(t)); len(fit) > 0 {
			to := slices.MinFunc(fit, func(a, b *node) int { return cmp.Compare(a.busy(), b.busy()) })
			to.used, to.unseen = plus(to.used, t.Each), plus(to.unseen, t.Each)
			plan, used, freed = append(plan, relocation{t, to}), minus(used, t.Each), freed+t.Each.Memory
		}
	}
	for _, p := range plan {
		p.to.used, p.to.unseen = minus(p.to.used, p.t.Each), minus(p.to.unseen, p.t.Each)
	}
	if len(plan) == 0 || !fits(need, used, n.capacity) || !r.measuredFits(c, n, freed) {
		return nil
	}
	return plan
}

// Destinations returns where the balancer may move each of some running tasks now: to room that no waiting job wants.
// It omits the tasks that may not move.
func Destinations(in *Inputs, jobs []ids.Job) map[ids.Job][]ids.Node {
	r := newRound(in)
	r.run()
	found := map[ids.Job][]ids.Node{}
	for _, job := range jobs {
		i, ok := slices.BinarySearchFunc(r.tasks, job, func(t task, job ids.Job) int { return cmp.Compare(t.Job, job) })
		if r.full() || !ok || r.tasks[i].Want != queuestate.Run || !r.movable(&r.tasks[i]) {
			continue
		}
		if fit := r.destinations(r.mover(&r.tasks[i])); len(fit) > 0 {
			found[job] = idsOf(fit)
		}
	}
	return found
}

// Room returns where a running task could go for a migration that somebody has asked for. Unlike Destinations, it leaves
// to the task's node whether the task can move, and whether that is worth it.
func Room(in *Inputs, job ids.Job) (nodes []ids.Node) {
	r := newRound(in)
	r.run()
	i, ok := slices.BinarySearchFunc(r.tasks, job, func(t task, job ids.Job) int { return cmp.Compare(t.Job, job) })
	if !ok || r.tasks[i].Want != queuestate.Run || !r.tasks[i].running() {
		return nil
	}
	m := r.mover(&r.tasks[i])
	if m.sub.Request.Exclusive { // its allocation is the size of its present node
		m.sub.Request.Each = r.tasks[i].sub.Request.Each
	}
	for _, n := range r.open {
		if n.hasRoom(m) && r.backfills(m, n) && r.calendarAllows(m, n, r.now) {
			nodes = append(nodes, n.id)
		}
	}
	return nodes
}

// WhyNoRoom says why Room or Destinations omits a node for a task.
func WhyNoRoom(in *Inputs, job ids.Job, to ids.Node) string {
	r := newRound(in)
	if i, ok := slices.BinarySearchFunc(r.tasks, job, func(t task, job ids.Job) int { return cmp.Compare(t.Job, job) }); ok {
		t, n := &r.tasks[i], r.node(to)
		switch p := in.Settings.Partition(t.Partition); {
		case p != nil && !p.Has(to):
			return fmt.Sprintf("%v is not in partition %s, in which job %d runs", to, p.Name, job)
		case n == nil || n.Status != Up:
			return fmt.Sprintf("%v takes no queued jobs now", to)
		case !n.suits(&t.sub.Request):
			return fmt.Sprintf("job %d was not submitted for %v: it excludes that node, or needs a label, processor or resource that the node lacks", job, to)
		case n.reservedAgainst(r.mover(t)) != nil:
			return fmt.Sprintf("a reservation keeps job %d off %v", job, to)
		}
	}
	return fmt.Sprintf("the queue has no room for job %d on %v", job, to)
}
