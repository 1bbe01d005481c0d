package queue

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

const (
	// minRun is how long a task runs after its start or resumption before it yields to anything but a deadline. Short
	// tasks end within it, and a light user does not wait longer.
	minRun = 2 * time.Second
	// usageRatio is how many times more a user must have used to yield to one who has nothing running, if that does not
	// even out their shares. It keeps users with similar usage from taking turns.
	usageRatio = 2
	// usageMargin is added to that, in CPU seconds, so that two new users do not differ by chance.
	usageMargin = 1
	// fruitlessSearches bounds the failed searches for victims for one user in a round, each of which visits all tasks.
	fruitlessSearches = 8
)

// forJob begins the reason of every preemption. Later rounds read from it for whom the room is meant.
const forJob = "preempted for job "

// heir returns the job for which the task is or was preempted, or 0. When its run ends, the reason moves to its record.
func (t *task) heir() ids.Job {
	why := t.Why
	if len(t.Nodes) == 0 {
		why = t.given.Record.Past
	}
	_, rest, ok := strings.Cut(why, forJob)
	if !ok {
		return 0
	}
	number, _, _ := strings.Cut(rest, ",")
	id, _ := strconv.ParseUint(number, 10, 64)
	return ids.Job(id)
}

// evicted reports whether a task that waits to run again was preempted.
func (t *task) evicted() bool { return t.heir() != 0 }

// firm reports whether the submission's tasks are never preempted.
func firm(s *queuestate.Submission) bool {
	return s.Request.Nodes > 1 || s.Request.Deadline != 0 || s.Request.Interactive
}

// evictable reports whether an eviction keeps the work of the submission's tasks, or may discard it.
func evictable(s *queuestate.Submission, unsavable bool) bool {
	return !firm(s) && (s.Request.Preemptible || s.Request.Checkpoints && !unsavable)
}

// running reports whether the task's node has started it and could follow an order.
func (t *task) running() bool {
	return t.given != nil && t.given.Record.State == jobstate.Running && len(t.Nodes) == 1
}

// clearing is a way to make room for a candidate on one node.
type clearing struct {
	n       *node
	evict   []*task
	suspend []*task
	later   bool // the candidate must wait for evictions
}

func cheaper(a, b *clearing) int {
	wait := func(p *clearing) int {
		if p.later {
			return 1
		}
		return 0
	}
	heaviest := func(p *clearing) (share int64) {
		for _, t := range slices.Concat(p.evict, p.suspend) {
			share = max(share, t.user.share)
		}
		return share
	}
	if x, y := a.ownVictims(), b.ownVictims(); x == 0 && len(a.evict) > 0 && y > 0 || y == 0 && len(b.evict) > 0 && x > 0 {
		return cmp.Compare(x, y)
	}
	if c := cmp.Or(cmp.Compare(len(a.evict), len(b.evict)), cmp.Compare(wait(a), wait(b)), cmp.Compare(len(a.suspend), len(b.suspend))); c != 0 {
		return c
	}
	return cmp.Compare(heaviest(b), heaviest(a))
}

// preempt makes room for the candidate's next task at the cost of tasks with a lesser right, and reports whether it did.
func (r *round) preempt(c *candidate) bool {
	if c.user.fruitless >= fruitlessSearches {
		return false
	}
	size := r.size(c)
	try := func(n *node) *clearing {
		if !c.usable(n) || n.resumesFirst(c) {
			return nil
		}
		p := r.clear(c, n, func(t *task) bool { return r.yields(t, c, size) })
		if p == nil {
			return nil
		}
		start, freed := r.now, int64(0)
		if p.later {
			start, freed = r.now+int64(evictTime), n.leaving.Memory
		}
		for _, t := range p.evict {
			freed += t.on(n).Memory
		}
		if !r.calendarAllows(c, n, start) || !r.measuredFits(c, n, freed) {
			return nil
		}
		return p
	}
	var options, chosen []*clearing
	for _, n := range r.nodes {
		if p := try(n); p != nil {
			options = append(options, p)
		}
	}
	slices.SortStableFunc(options, cheaper)
	for _, p := range options {
		if len(chosen) > 0 { // the victims on the gang's other nodes have lowered their users' shares
			p = try(p.n)
		}
		if p != nil {
			p.charge(-1)
			if chosen = append(chosen, p); len(chosen) == c.width() {
				break
			}
		}
	}
	for _, p := range chosen {
		p.charge(1)
	}
	if len(chosen) < c.width() {
		c.user.fruitless++
		return false
	}
	return r.carryOut(c, chosen)
}

func (p *clearing) charge(sign int64) {
	for _, t := range slices.Concat(p.evict, p.suspend) {
		t.charge(sign)
	}
}

// yields reports whether a task must give way to a candidate of some share.
func (r *round) yields(t *task, c *candidate, size int64) bool {
	victim, taker := t.user, c.user
	switch {
	case c.sub.Request.Visitor != nil:
		return false
	case t.sub.Request.Visitor != nil:
	case victim == taker:
		if t.sub.Request.Priority >= c.sub.Request.Priority {
			return false
		}
	case urgency(t.sub) != urgency(c.sub):
		if urgency(t.sub) > urgency(c.sub) {
			return false
		}
	case taker.share+size <= victim.share-t.share: // the victim keeps at least as much, so it has no claim in return
	case taker.share > 0:
		return false
	case taker.yielded != 0 && r.now < taker.yielded+int64(patience):
		r.wake(taker.yielded + int64(patience))
		return false
	default:
		if lacking := usageRatio*taker.usage + usageMargin - victim.usage; lacking > 0 {
			seconds := lacking * float64(queuestate.CPU) / float64(max(victim.cpus, 1))
			r.wake(r.now + int64(min(max(seconds, samplePoll.Seconds()), patience.Seconds())*float64(time.Second)))
			return false
		}
	}
	r.wake(t.Changed + int64(minRun))
	return r.now >= t.Changed+int64(minRun)
}

// clear returns how to make room for the candidate on a node with victims that pass a test, or nil.
func (r *round) clear(c *candidate, n *node, yields func(*task) bool) *clearing {
	var victims []*task
	for _, t := range n.tasks {
		if t.Want == queuestate.Run && t.running() && !firm(t.sub) && yields(t) {
			victims = append(victims, t)
		}
	}
	need, used, capacity := c.need(n), n.afterEvictions(), n.capacity
	if !r.backfills(c, n) { // the free CPUs are reserved, so the victims must provide all
		capacity.CPUs = min(capacity.CPUs, n.used.CPUs)
	}
	if len(victims) == 0 && !fits(need, used, capacity) {
		return nil
	}
	// The lowest priority and the heaviest user yield first, and of their tasks the one that has least to lose.
	slices.SortFunc(victims, func(a, b *task) int {
		return cmp.Or(cmp.Compare(urgency(a.sub), urgency(b.sub)), cmp.Compare(b.user.share, a.user.share), cmp.Compare(b.user.usage, a.user.usage),
			cmp.Compare(a.sub.Request.Priority, b.sub.Request.Priority), cmp.Compare(len(a.Each.Resources), len(b.Each.Resources)),
			cmp.Compare(b.Changed, a.Changed), cmp.Compare(b.Job, a.Job))
	})
	p := &clearing{n: n}
	defer p.charge(1) // each victim lowers its user's share for the test of the next
	for _, t := range victims {
		leaves := t.sub.Request.Visitor != nil && !fits(cpusOf(need), used, capacity) // suspended, it could wait for ever
		if (leaves || evictable(t.sub, t.Unsavable) && relieves(t.on(n), restOf(need), used, capacity)) && yields(t) {
			t.charge(-1)
			p.evict, used = append(p.evict, t), minus(used, t.on(n))
		}
	}
	for _, t := range victims {
		if !fits(cpusOf(need), used, capacity) && !slices.Contains(p.evict, t) && n.maySuspend(t) && yields(t) {
			t.charge(-1)
			p.suspend, used = append(p.suspend, t), minus(used, cpusOf(t.on(n)))
		}
	}
	if !fits(need, used, capacity) {
		return nil
	}
	now := n.used
	for _, t := range p.suspend {
		now = minus(now, cpusOf(t.on(n)))
	}
	p.later = len(p.evict) > 0 || !fits(need, now, capacity)
	return p
}

// relieves reports whether held includes some of the memory or the named resources that need lacks.
func relieves(held, need, used, capacity amount) bool {
	if held.Memory > 0 && !fits(amount{Memory: need.Memory}, used, capacity) {
		return true
	}
	for i, res := range need.Resources {
		if count(held, res.Name) > 0 && !fits(amount{Resources: need.Resources[i : i+1]}, used, capacity) {
			return true
		}
	}
	return false
}

// carryOut preempts the victims, and starts the candidate or claims the room for it.
func (r *round) carryOut(c *candidate, plans []*clearing) bool {
	later := slices.ContainsFunc(plans, func(p *clearing) bool { return p.later })
	var nodes []*node
	for _, p := range plans {
		victims, want := p.suspend, queuestate.Suspend
		if later { // the others keep running until the evictions are over
			victims, want = p.evict, queuestate.Evict
		}
		for _, t := range victims {
			if len(r.plan.Decision.Orders) >= queuestate.MaxDecision-1 { // the last is for a resumption; the next round continues
				r.bytes = decisionBytes
				return false
			}
			r.displace(t, p.n, want, c)
		}
		nodes = append(nodes, p.n)
	}
	if !later {
		r.start(c, nodes)
	} else {
		r.claim(c, nodes)
	}
	return true
}

// claim keeps the room that is becoming free on some nodes for the candidate's next task.
func (r *round) claim(c *candidate, nodes []*node) {
	if c.sub.Promise == nil {
		r.holdFor(c)
	}
	for _, n := range nodes {
		n.claimed = plus(n.claimed, c.need(n))
	}
	c.user.share += r.size(c)
	r.licensed = plus(r.licensed, licenses(c.sub))
	r.served(c, func() Reason {
		return Reason{Code: Resources, Text: "waits for other jobs to leave " + nodeList(idsOf(nodes))}
	})
}

// displace suspends or evicts a task for a candidate.
func (r *round) displace(t *task, n *node, want queuestate.Want, c *candidate) {
	why := "whose user has had less of the cluster"
	switch {
	case c.sub.Promise != nil:
		why = "which has a deadline"
	case t.user == c.user || urgency(c.sub) > urgency(t.sub):
		why = "which has a higher priority"
	}
	t.Why = fmt.Sprintf("%s%d, %s", forJob, c.job(), why)
	r.order(queuestate.Order{Job: t.Job, Want: want, Why: t.Why})
	if t.Want == queuestate.Run {
		t.charge(-1)
	}
	n.used = minus(n.used, t.held(n))
	t.Want, t.user.yielded = want, r.now
	n.used = plus(n.used, t.held(n))
	if want == queuestate.Evict {
		n.leaving = plus(n.leaving, t.held(n))
	} else {
		n.suspended = append(n.suspended, t)
		n.noteSuspension(t)
	}
	r.findOpen()
}
