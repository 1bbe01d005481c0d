package queue

import (
	"cmp"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/policy"
)

const (
	// sampleLag is how long a task may take from its placement until a load sample shows its memory.
	sampleLag = time.Second
	// samplePoll is how often the scheduler looks again while measured memory blocks a job: the period of the samples.
	samplePoll = 500 * time.Millisecond
	// systemPart says that up to a quarter of a node's memory may be used by its system, and never becomes free.
	systemPart = 4
	// pricedNodes bounds the nodes that are priced for one task, and with them the size of its receipt.
	pricedNodes = 16
	// numberBytes is the most that a node's ID or the number of a GPU takes in a decision.
	numberBytes = 9
)

// startInFreeRoom starts or resumes the candidate's next task if it fits without preemption.
func (r *round) startInFreeRoom(c *candidate) bool {
	nodes := r.open
	if c.suspended() {
		nodes = []*node{r.node(c.task.Nodes[0])}
	}
	var fit []*node
	for _, n := range nodes {
		if r.fitsNow(c, n) {
			fit = append(fit, n)
		}
	}
	if len(fit) < c.width() {
		return false
	}
	r.start(c, fit)
	return true
}

func (r *round) fitsNow(c *candidate, n *node) bool {
	return n.hasRoom(c) && !n.resumesFirst(c) && r.backfills(c, n) && r.calendarAllows(c, n, r.now) && r.measuredFits(c, n, 0)
}

// hasRoom reports whether the candidate fits now, and still does once the evictions are over and their heirs have started.
func (n *node) hasRoom(c *candidate) bool {
	need := c.need(n)
	return fits(need, n.used, n.capacity) && c.usable(n) && (n.claimed.CPUs == 0 || fits(need, n.afterEvictions(), n.capacity))
}

func (n *node) afterEvictions() amount { return plus(minus(n.used, n.leaving), n.claimed) }

// resumesFirst reports whether a suspended task of the candidate's user has the first right to the node.
func (n *node) resumesFirst(c *candidate) bool {
	return !c.suspended() && c.sub.Promise == nil && slices.ContainsFunc(n.suspended, func(t *task) bool {
		return t.user == c.user && t.Want == queuestate.Suspend && t.sub.Request.Priority >= c.sub.Request.Priority
	})
}

// sampled returns the time up to which the node's load shows what the queue has done.
func (r *round) sampled(n *node) int64 { return r.now - int64(n.Load.Age+sampleLag) }

// measured returns the memory that the node's load must show as free for a candidate, or 0 if that is not checked.
func measured(c *candidate, n *node) int64 {
	q := &c.sub.Request
	switch {
	case c.suspended() || n.Load.MemTotal == 0 || n.Load.Stale():
		return 0
	case q.Exclusive:
		return q.Each.Memory
	}
	return c.need(n).Memory
}

// measuredFits reports whether the node really has the candidate's memory, once freed more bytes have been released.
// Other programs than the queue's may be using it.
func (r *round) measuredFits(c *candidate, n *node, freed int64) bool {
	total, used := int64(n.Load.MemTotal), int64(n.Load.MemUsed)-freed
	if need := measured(c, n); need == 0 || need <= total-used-n.unseen.Memory {
		return true
	}
	// Waiting cannot make more room on an empty node, and a guess must not keep it idle.
	if n.used.Memory <= freed && (used <= total/systemPart || c.sub.Request.Each.Memory == 0) {
		return true
	}
	r.wake(r.now + int64(samplePoll))
	return false
}

// crowded reports whether programs outside the queue use so much memory that the candidate would not fit on the node
// even after its tasks have ended.
func (r *round) crowded(c *candidate, n *node) bool {
	total, others := int64(n.Load.MemTotal), int64(n.Load.MemUsed)-n.used.Memory
	need := measured(c, n)
	return need > 0 && c.sub.Request.Each.Memory > 0 && others > total/systemPart && need > total-others && n.Released <= r.sampled(n)
}

// start runs the candidate's next task on the best of some nodes that have room for it.
func (r *round) start(c *candidate, fit []*node) {
	if c.suspended() {
		r.resume(c, fit[0])
		return
	}
	nodes, receipt := r.choose(c, c.job(), fit)
	if chosen := nodes[0]; len(nodes) > 1 { // scripts expect Slurm's order, and run on the first
		if slices.SortFunc(nodes, func(a, b *node) int { return cmp.Compare(a.id, b.id) }); nodes[0] != chosen {
			receipt = nil
		}
	}
	s := queuestate.Start{Job: c.job(), Nodes: idsOf(nodes), Each: c.need(nodes[0]), Receipt: receipt}
	gpus := count(s.Each, queuestate.GPU)
	for _, n := range nodes {
		need := c.need(n)
		s.Each.CPUs, s.Each.Memory = min(s.Each.CPUs, need.CPUs), min(s.Each.Memory, need.Memory)
		if gpus > 0 {
			s.GPUs = append(s.GPUs, n.freeGPUs(gpus))
		}
		r.enterCalendar(c, n)
		r.enterReservation(c, n)
	}
	r.addStart(c, s)
}

// addStart adds the start of the candidate's next task to the decision and to the accounts.
func (r *round) addStart(c *candidate, s queuestate.Start) {
	if p := c.sub.Request.Partitions; len(p) > 0 {
		s.Partition = p[0]
	}
	r.plan.Decision.Starts = append(r.plan.Decision.Starts, s)
	r.bytes += entryBytes + len(s.Receipt) + len(s.Partition) + len(s.Nodes)*(1+int(count(s.Each, queuestate.GPU)))*numberBytes + len(s.Shares)*3*numberBytes
	for _, res := range s.Each.Resources {
		r.bytes += len(res.Name) + numberBytes
	}
	t := &task{Task: queuestate.Task{Job: s.Job, Nodes: s.Nodes, Each: s.Each, Shares: s.Shares, GPUs: s.GPUs, Changed: r.now}, sub: c.sub, user: c.user}
	if r.occupy(t); c.sub.Promise == nil {
		r.holdPlaced(t)
	}
	r.findOpen()
	r.served(c, func() Reason { return r.starting(s.Nodes) })
}

func (r *round) resume(c *candidate, n *node) {
	t := c.task
	r.enterCalendar(c, n)
	r.enterReservation(c, n)
	r.order(queuestate.Order{Job: t.Job, Want: queuestate.Run})
	t.Want, t.Changed = queuestate.Run, r.now
	t.charge(1)
	t.user.hold(0, cpusOf(t.Each))
	n.used = plus(n.used, cpusOf(t.on(n)))
	r.findOpen()
	r.served(c, func() Reason {
		return Reason{Code: Starting, Text: "is about to resume on " + n.id.String(), Start: r.now}
	})
}

// served notes that the candidate's next task needs no more attention in this round.
func (r *round) served(c *candidate, reason func() Reason) {
	c.left--
	c.taken++
	r.await(c, amount{})
	if r.reserver == c {
		r.cancelReservation()
	}
	if c.left == 0 && c.task == nil && uint64(c.taken) < c.sub.Pending.Count() {
		reason = func() Reason { return atLimit(c.sub) }
	}
	r.note(c.key(), reason)
}

// choose returns the nodes for a task, and the receipt for the first.
func (r *round) choose(c *candidate, id ids.Job, fit []*node) ([]*node, []byte) {
	if c.task != nil { // a node that may still run the earlier incarnation must fence it first
		others := slices.DeleteFunc(slices.Clone(fit), func(n *node) bool { return slices.Contains(c.task.given.Record.Before, n.id) })
		if len(others) >= c.width() {
			fit = others
		}
	}
	if len(fit) > min(pricedNodes, c.width()) {
		slices.SortStableFunc(fit, func(a, b *node) int { return cmp.Compare(a.busy(), b.busy()) })
	}
	job, q := uint64(id), asked(&c.sub.Request)
	in := policy.Inputs{Policy: r.in.Policy, Seed: r.in.Seed ^ job, Turn: job, Demand: policy.Demand{
		CPUs: float64(q.CPUs) / float64(queuestate.CPU), Memory: uint64(max(cmp.Or(q.Memory, c.sub.Learned.Memory), 0))}}
	for _, n := range fit[:min(len(fit), pricedNodes)] {
		l := n.Load
		l.PendingJobs += float64(n.unseen.CPUs) / float64(queuestate.CPU)
		l.PendingMemory += uint64(n.unseen.Memory)
		in.Loads = append(in.Loads, l)
	}
	d := policy.Decide(in)
	i := slices.IndexFunc(fit, func(n *node) bool { return n.id == d.Chosen })
	if i < 0 { // no load is usable, but the allocation says that there is room
		return fit[:c.width()], nil
	}
	first := fit[i]
	copy(fit[1:], fit[:i])
	fit[0] = first
	if r.reasons != nil {
		return fit[:c.width()], nil
	}
	return fit[:c.width()], d.Receipt()
}

// busy returns the allocated part of the node's CPUs.
func (n *node) busy() float64 { return float64(n.used.CPUs) / float64(max(n.capacity.CPUs, 1)) }

// freeGPUs returns the k lowest numbers that no task on the node has.
func (n *node) freeGPUs(k uint32) []uint32 {
	taken := map[uint32]bool{}
	for _, t := range n.tasks {
		if i := slices.Index(t.Nodes, n.id); i < len(t.GPUs) {
			for _, unit := range t.GPUs[i] {
				taken[unit] = true
			}
		}
	}
	var free []uint32
	for unit := uint32(0); len(free) < int(k); unit++ {
		if !taken[unit] {
			free = append(free, unit)
		}
	}
	return free
}
