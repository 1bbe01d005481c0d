package queue

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

const (
	// quickEnd is the mean length of runs below which a task counts as ending right after its start.
	quickEnd = 10 * time.Second
	// firstBackoff is the wait of a task whose first two runs ended right after their start. It doubles with each run.
	firstBackoff = time.Second
	// maxBackoff bounds that wait, so that a task runs soon after its obstacle has gone.
	maxBackoff = time.Minute
)

// candidate is something that waits for room.
type candidate struct {
	sub  *queuestate.Submission // in its preferred form
	user *user
	task *task // suspended or waiting to run again; nil for the pending tasks of sub

	left  uint32 // tasks that may still start in this round
	taken uint32 // pending tasks that this round has started or claimed room for
	ready int64  // it does not start before

	whole *queuestate.Submission // not nil if it has several layouts or partitions to choose from
	avoid []ids.Node             // where runs have failed

	awaits    amount // its part of round.awaited
	booking   *booking
	limitedBy *Reason // not nil if it waits for its user's limit or for licences
}

// key is the ID under which Explain reports the candidate.
func (c *candidate) key() ids.Job {
	if c.task != nil {
		return c.task.Job
	}
	return c.sub.ID
}

// job returns the ID of the next task to start.
func (c *candidate) job() ids.Job {
	if c.task != nil {
		return c.task.Job
	}
	return c.sub.JobOf(c.sub.Pending.At(c.taken))
}

// includes reports whether a job is the candidate's task, or one of its pending ones.
func (c *candidate) includes(job ids.Job) bool {
	if c.task != nil {
		return job == c.task.Job
	}
	number, ok := c.sub.TaskOf(job)
	return ok && c.sub.Pending.Has(number)
}

func (c *candidate) suspended() bool { return c.task != nil && len(c.task.Nodes) > 0 }

func (c *candidate) width() int {
	if c.suspended() {
		return 1
	}
	return width(&c.sub.Request)
}

// since returns when the candidate began to wait.
func (c *candidate) since() int64 {
	if c.task != nil {
		return c.task.Changed
	}
	return max(c.sub.Submitted, c.ready)
}

// suits reports whether the candidate could run on the node if that were empty and up.
func (c *candidate) suits(n *node) bool {
	if c.suspended() {
		return n.id == c.task.Nodes[0]
	}
	return n.suits(&c.sub.Request) && (c.task == nil || !slices.Contains(c.task.Declined, n.id))
}

// usable reports whether the candidate could run on the node now if that were empty.
func (c *candidate) usable(n *node) bool {
	if c.suspended() {
		return (n.Status == Up || n.Status == Drained) && c.suits(n)
	}
	return n.Status == Up && c.suits(n) && n.reservedAgainst(c) == nil && !slices.Contains(c.avoid, n.id)
}

// need returns what the candidate would add to a node's allocation.
func (c *candidate) need(n *node) amount {
	if c.suspended() { // a node that has shrunk must still finish its tasks
		return amount{CPUs: min(c.task.on(n).CPUs, n.capacity.CPUs)}
	}
	return demand(c.sub, n)
}

// limit returns the run time that the candidate has left, or forever.
func (c *candidate) limit() int64 {
	switch {
	case c.sub.Request.Time <= 0:
		return forever
	case c.suspended():
		return max(c.sub.Request.Time-c.task.Ran, 0)
	}
	return c.sub.Request.Time
}

// ownOrder orders the candidates of one user.
func ownOrder(a, b *candidate) int {
	kind := func(c *candidate) int {
		switch {
		case c.suspended():
			return 0
		case c.task != nil:
			return 1
		}
		return 2
	}
	return cmp.Or(cmp.Compare(urgency(b.sub), urgency(a.sub)), cmp.Compare(b.sub.Request.Priority, a.sub.Request.Priority), cmp.Compare(kind(a), kind(b)), cmp.Compare(a.key(), b.key()))
}

// gather sorts what waits into the users' queues, and fails what can never run.
func (r *round) gather() {
	subs := r.in.Queue.Submissions
	all := make([]candidate, 0, len(subs)+len(r.tasks))
	complete := !r.unreported(func(Node) bool { return true })
	offer := func(offered candidate) {
		all = append(all, offered)
		c := &all[len(all)-1]
		if r.givesBack(c) {
			return
		}
		if obstacle := r.shape(c); obstacle != nil {
			if r.released(&candidate{sub: c.sub, task: c.task, left: 1}) {
				r.note(c.key(), obstacle)
			}
			return
		}
		// A held job may fit by its release, as after a restore onto a smaller cluster.
		if (!c.sub.Held || c.sub.Promise != nil) && !r.satisfiable(c, complete) {
			return
		}
		promised := c.sub.Promise != nil && !c.suspended()
		if promised { // also while it is held, because after its release it starts whatever the limit
			r.holdFor(c)
		}
		if !r.released(c) {
			return
		}
		if promised {
			r.promised = append(r.promised, c)
		} else {
			r.avoidFailures(c)
		}
		if c.ready <= r.now && c.left > 0 {
			if c.user.queue = append(c.user.queue, c); len(c.sub.Request.Sites) > 0 {
				r.mobile = append(r.mobile, c)
			}
		}
	}
	for i := range r.tasks {
		switch t := &r.tasks[i]; {
		case t.Away != nil:
		case len(t.Nodes) == 0 && t.Want == queuestate.Run:
			offer(candidate{sub: t.sub, user: t.user, task: t, left: 1, ready: t.Changed + t.backoff()})
		case len(t.Nodes) > 0 && t.Want == queuestate.Suspend:
			if n := r.node(t.Nodes[0]); n != nil {
				all = append(all, candidate{sub: t.sub, user: t.user, task: t, left: 1})
				t.user.queue = append(t.user.queue, &all[len(all)-1])
			}
		case len(t.Nodes) > 0:
			r.watch(t)
		}
	}
	namesakes, doomed := earlierNamesakes(subs), map[ids.Job]bool{}
	for i := range subs {
		if len(subs[i].Pending) == 0 {
			continue
		}
		s := r.eligible(&subs[i], namesakes[subs[i].ID], doomed)
		if s == nil {
			continue
		}
		c := candidate{sub: s, user: r.user(s.UID), left: uint32(s.Pending.Count()), ready: s.Request.Begin}
		if s.Limit > 0 {
			c.left = min(c.left, s.Limit-min(s.Active, s.Limit))
		}
		offer(c)
	}
	for _, u := range r.users {
		if !slices.IsSortedFunc(u.queue, ownOrder) {
			slices.SortFunc(u.queue, ownOrder)
		}
	}
}

// down reports whether a node is dead or no longer a member.
func (r *round) down(id ids.Node) bool {
	n, member := r.in.Nodes[id]
	return n.Status == Down || !member && len(r.in.Nodes) > 0
}

// watch explains a placed task that has not started yet.
func (r *round) watch(t *task) {
	if t.Want == queuestate.Run && t.given.Record.State == jobstate.Waiting {
		r.note(t.Job, func() Reason { return r.starting(t.Nodes) })
	}
}

// backoff returns how long a task waits before it runs again.
func (t *task) backoff() int64 {
	if t.Starts < 2 || t.Earlier/int64(t.Starts) >= int64(quickEnd) || t.evicted() {
		return 0
	}
	wait := firstBackoff
	for n := t.Starts; n > 2 && wait < maxBackoff; n-- {
		wait *= 2
	}
	return int64(min(wait, maxBackoff))
}

// satisfiable reports whether some members could run the candidate. If none can and all are known, it fails.
func (r *round) satisfiable(c *candidate, complete bool) bool {
	switch q := &c.sub.Request; {
	case enough(r.nodes, c.width(), c.suits):
		return true
	case !complete:
		r.note(c.key(), func() Reason {
			return Reason{Code: NodesDown, Text: "waits for a suitable node to report its capacity", Advice: "see unum nodes"}
		})
	case r.reasons == nil && len(r.plan.Decision.Failures) == queuestate.MaxDecision: // spare the text
	case possible(r.nodes, q):
		r.fail(c.key(), NodesDown, cmp.Or(c.task.given.Record.Past, "every node that could run it has declined it"))
	default:
		r.fail(c.key(), NodesDown, "it "+impossible(r.nodes, q))
	}
	return false
}

// released reports whether the candidate is not held, and notes what else of its own keeps it from starting.
func (r *round) released(c *candidate) bool {
	switch {
	case c.sub.Held:
		r.note(c.key(), func() Reason {
			text := "is held"
			if c.sub.HeldFor != "" {
				text += ", because " + c.sub.HeldFor
			}
			return Reason{Code: Held, Text: text, Advice: fmt.Sprintf("unum release %d", c.sub.ID)}
		})
		return false
	case c.ready > r.now:
		r.wake(c.ready)
		r.note(c.key(), func() Reason {
			text := "may not begin for another " + spanText(c.ready-r.now)
			if c.task != nil {
				text = fmt.Sprintf("ended right after each of %d starts, and runs again in %s", c.task.Starts, spanText(c.ready-r.now))
			}
			return Reason{Code: BeginTime, Text: text, Start: c.ready}
		})
	case c.left == 0:
		r.note(c.key(), func() Reason { return atLimit(c.sub) })
	}
	return true
}

func atLimit(s *queuestate.Submission) Reason {
	return Reason{Code: ArrayLimit, Text: fmt.Sprintf("waits for its own tasks, of which only %d may run at once", s.Limit)}
}
