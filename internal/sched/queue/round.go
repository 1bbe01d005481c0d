package queue

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

const (
	// UsageWindow is how much history of usage counts for fairness. Older usage has decayed to under 1%.
	UsageWindow = 7 * 24 * time.Hour
	// halfLife is the time after which usage counts half, so that yesterday's work matters and last week's does not.
	halfLife = 24 * time.Hour
	// memoryPerCPU is the MiB of memory whose use counts like that of one CPU: the ratio of a common server.
	memoryPerCPU = 4096
	// decisionBytes bounds the estimated size of a decision, which is one entry of the replicated log.
	decisionBytes = 400 << 10
	// entryBytes is an upper bound for the fixed fields of a start, an order or a failure.
	entryBytes = 64
)

// round is the working state of one pass over the inputs. It changes as the pass decides.
type round struct {
	in    *Inputs
	now   int64
	nodes []*node // by ID
	open  []*node // those that are Up and have CPUs to spare
	total amount  // of the nodes that are not Down
	tasks []task
	users []*user // in the order of their first appearance
	byUID map[uint32]*user

	licensed amount // the licences that tasks hold
	awaited  amount // those that the first jobs which lack some need; later jobs leave them

	promised []*candidate // by the start of their promise
	mobile   []*candidate // those that may run at other sites
	reserver *candidate   // the one that has the reservation

	plan  Plan
	bytes int // estimated size of the decision

	reasons map[ids.Job]Reason // nil unless the round is run for Explain
	waiting []*candidate       // for Explain: those that found no room, in order
}

type node struct {
	Node
	id        ids.Node
	capacity  amount
	processor string

	partitions []string                  // that it belongs to
	divided    bool                      // the cluster has partitions
	windows    []*queuestate.Reservation // of administrators, unless they have ended
	now        int64

	tasks     []*task
	suspended []*task // those of tasks that were suspended in this round or before; some may have resumed
	used      amount
	leaving   amount // the part of used that evictions and migrations will free
	claimed   amount // what those who wait for the evictions will take
	unseen    amount // of tasks that are too new for the load sample
	moving    bool   // a task migrates from it or to it

	calendar    *calendar // nil if no promise needs one
	reservation *reservation
}

// task is a copy of a Task that follows the decisions of the round.
type task struct {
	queuestate.Task
	sub   *queuestate.Submission
	user  *user
	given *queuestate.Active // nil if this round placed it first
	share int64
}

type user struct {
	uid   uint32
	share int64           // of the cluster, held by the tasks that run and are not being evicted
	cpus  queuestate.CPUs // of the same tasks
	usage float64         // decayed CPU seconds
	quota *quota          // nil: no limit

	resting []ids.Node      // where its tasks keep failing at once
	brief   []ids.Node      // those of them where that has only just begun
	sound   map[uint64]bool // its programs that run on other nodes

	queue     []*candidate // in the user's own order
	yielded   int64        // when a task that still waits was last preempted; 0: none
	fruitless int          // searches for victims that failed in this round
}

// newNodes returns the members whose capacity is known.
func newNodes(in *Inputs) []*node {
	nodes := make([]*node, 0, len(in.Queue.Capacities))
	for _, c := range in.Queue.Capacities {
		n, member := in.Nodes[c.Node]
		if !member {
			n.Status = Down
		}
		n.Load.Node = c.Node
		nodes = append(nodes, &node{Node: n, id: c.Node, capacity: c.Amount, processor: c.Processor})
		nodes[len(nodes)-1].applySettings(&in.Settings, in.Now)
	}
	slices.SortFunc(nodes, func(a, b *node) int { return cmp.Compare(a.id, b.id) })
	return nodes
}

func newRound(in *Inputs) *round {
	r := &round{in: in, now: in.Now, nodes: newNodes(in), byUID: map[uint32]*user{}}
	r.plan.Decision.Epoch = in.Queue.Epoch
	for _, n := range r.nodes {
		if n.Status != Down {
			r.total = plus(r.total, n.capacity)
		}
	}
	for _, u := range in.Usage {
		seconds := float64(u.CPU)/1000 + float64(u.GPU)/1000 + float64(u.Memory)/memoryPerCPU
		r.user(u.UID).usage += seconds * decay(r.now-u.Hour-int64(time.Hour))
	}
	r.tasks = make([]task, 0, len(in.Queue.Tasks))
	for i := range in.Queue.Tasks {
		a := &in.Queue.Tasks[i]
		sub := submission(&in.Queue, a.Submission)
		if sub == nil { // its room still counts
			sub = &queuestate.Submission{ID: a.Submission, UID: a.Record.Spec.UID}
		}
		if a.Placed() {
			sub = r.asPlaced(sub, &a.Task)
		}
		r.tasks = append(r.tasks, task{Task: a.Task, sub: sub, user: r.user(sub.UID), given: a})
		t := &r.tasks[len(r.tasks)-1]
		if t.Changed > r.now+int64(minRun) { // the clock has jumped back, which must not prolong any wait
			t.Changed = r.now - int64(minRun)
		}
		if t.Want == queuestate.Suspend || len(t.Nodes) == 0 && t.evicted() {
			t.user.yielded = max(t.user.yielded, t.Changed)
		}
		r.occupy(t)
		r.holdPlaced(t)
		if len(t.Nodes) > 0 && t.Want != queuestate.Suspend {
			t.user.usage += t.uncharged(r.now)
		}
	}
	r.findOpen()
	r.findResting()
	return r
}

func decay(age int64) float64 { return math.Exp2(-float64(max(age, 0)) / float64(halfLife)) }

// uncharged returns the decayed CPU seconds of a running task that Inputs.Usage does not have yet.
func (t *task) uncharged(now int64) float64 {
	return rate(t.Each) * float64(len(t.Nodes)) * (1 - decay(now-t.Changed)) * halfLife.Seconds() / math.Ln2
}

// rate returns the CPU seconds of usage that an amount causes in a second.
func rate(a amount) float64 {
	return float64(a.CPUs)/float64(queuestate.CPU) + float64(count(a, queuestate.GPU)) + float64(a.Memory>>20)/memoryPerCPU
}

func submission(q *queuestate.Queue, id ids.Job) *queuestate.Submission {
	i := sort.Search(len(q.Submissions), func(i int) bool { return q.Submissions[i].ID >= id })
	if i == len(q.Submissions) || q.Submissions[i].ID != id {
		return nil
	}
	return &q.Submissions[i]
}

func (r *round) user(uid uint32) *user {
	u := r.byUID[uid]
	if u == nil {
		u = &user{uid: uid, quota: newQuota(r.in, uid)}
		r.byUID[uid] = u
		r.users = append(r.users, u)
	}
	return u
}

// node returns nil if the node's capacity is unknown.
func (r *round) node(id ids.Node) *node {
	i, found := slices.BinarySearchFunc(r.nodes, id, func(n *node, id ids.Node) int { return cmp.Compare(n.id, id) })
	if !found {
		return nil
	}
	return r.nodes[i]
}

func (r *round) findOpen() {
	r.open = r.open[:0]
	for _, n := range r.nodes {
		if n.Status == Up && n.used.CPUs < n.capacity.CPUs {
			r.open = append(r.open, n)
		}
	}
}

// occupy enters a task's allocation into the accounts of its nodes and its user.
func (r *round) occupy(t *task) {
	t.share = share(t.Each, r.total) * int64(len(t.Nodes))
	if len(t.Nodes) > 0 {
		r.licensed = plus(r.licensed, licenses(t.sub))
	}
	for _, id := range t.Nodes {
		n := r.node(id)
		if n == nil {
			continue
		}
		n.tasks = append(n.tasks, t)
		n.used = plus(n.used, t.held(n))
		switch {
		case t.Want == queuestate.Suspend:
			n.suspended = append(n.suspended, t)
		case t.Want == queuestate.Evict:
			n.leaving = plus(n.leaving, t.held(n))
		case t.Want == queuestate.Move:
			r.transfer(t, n)
		case t.Ran == 0 && t.Changed > r.sampled(n):
			n.unseen = plus(n.unseen, t.On(n.id))
		}
	}
	if t.Want != queuestate.Suspend && t.Want != queuestate.Evict {
		t.charge(1)
	}
}

// charge adds a task to its user's share, or removes it with sign -1.
func (t *task) charge(sign int64) {
	t.user.share += sign * t.share
	t.user.cpus += t.Each.CPUs * queuestate.CPUs(sign*int64(len(t.Nodes)))
}

// on returns what the task takes on one of its nodes while it runs.
func (t *task) on(n *node) amount { return allocation(t.On(n.id), t.sub, n.capacity) }

// held returns what the task takes on one of its nodes now.
func (t *task) held(n *node) amount {
	if frozen(&t.Task) {
		return restOf(t.on(n))
	}
	return t.on(n)
}

// frozen reports whether a task has no CPUs on its node.
func frozen(t *queuestate.Task) bool {
	return t.Want == queuestate.Suspend || t.Move != nil && t.Move.Suspended
}

// allocation widens Each for an exclusive job, because a gang has one Each for nodes that may differ.
func allocation(each amount, s *queuestate.Submission, capacity amount) amount {
	if s != nil && s.Request.Exclusive {
		each.CPUs, each.Memory = max(each.CPUs, capacity.CPUs), max(each.Memory, capacity.Memory)
	}
	return each
}

// expiry returns when a task reaches a limit of run time, or forever if the limit is 0 or the task is suspended.
func (t *task) expiry(limit int64) int64 {
	if limit <= 0 || t.Want == queuestate.Suspend {
		return forever
	}
	return after(t.Changed, max(limit-t.Ran, 0))
}

// Allocated returns what is reserved on each node now. It omits the nodes that have no task.
func Allocated(q *queuestate.Queue) map[ids.Node]queuestate.Amount {
	capacities := make(map[ids.Node]amount, len(q.Capacities))
	for _, c := range q.Capacities {
		capacities[c.Node] = c.Amount
	}
	used := map[ids.Node]amount{}
	for i := range q.Tasks {
		t := &q.Tasks[i]
		for _, n := range t.Nodes {
			a := allocation(t.On(n), submission(q, t.Submission), capacities[n])
			if frozen(&t.Task) {
				a = restOf(a)
			}
			used[n] = plus(used[n], a)
		}
		if t.Move != nil {
			used[t.Move.To] = plus(used[t.Move.To], t.Each)
		}
	}
	return used
}

// wake asks for another round at a time in the future.
func (r *round) wake(at int64) {
	if at > r.now && at != forever && (r.plan.Wake == 0 || at < r.plan.Wake) {
		r.plan.Wake = at
	}
}

// full reports whether the decision can take no more. The next round continues.
func (r *round) full() bool {
	d := &r.plan.Decision
	return max(len(d.Starts), len(d.Orders)) >= queuestate.MaxDecision || r.bytes >= decisionBytes
}

func (r *round) order(o queuestate.Order) {
	r.plan.Decision.Orders = append(r.plan.Decision.Orders, o)
	r.bytes += entryBytes + len(o.Why)
}

func (r *round) fail(job ids.Job, code Code, why string) {
	r.note(job, func() Reason { return Reason{Code: code, Text: "will fail: " + why} })
	r.drop(queuestate.Failure{Job: job, Why: why})
}

func (r *round) drop(f queuestate.Failure) {
	if d := &r.plan.Decision; len(d.Failures) < queuestate.MaxDecision && r.bytes < decisionBytes {
		d.Failures = append(d.Failures, f)
		r.bytes += entryBytes + len(f.Why) + 2*numberBytes*len(f.Tasks)
	}
}

// note records a reason. It takes a function so that Schedule does not pay for the text.
func (r *round) note(job ids.Job, reason func() Reason) {
	if r.reasons != nil {
		r.reasons[job] = reason()
	}
}
