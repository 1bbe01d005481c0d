package queue

import (
	"cmp"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// patience is how long a suspended task or a large job waits before it goes first, and how long a preempted user does
// not take a turn back. Shorter turns would waste time on moving work aside.
const patience = 10 * time.Minute

// Schedule decides what is to happen now. The caller applies the decision and calls again, until it is empty.
func Schedule(in *Inputs) Plan {
	r := newRound(in)
	r.run()
	r.plan.Overflow = r.overflow()
	return r.plan
}

func (r *round) run() {
	for _, w := range r.in.Settings.Reservations {
		r.wake(w.Start)
		r.wake(w.End)
	}
	r.gather()
	r.book()
	later := r.keepPromises()
	for _, c := range r.heirs() {
		r.attempt(c)
	}
	for _, c := range later {
		if c.ready <= r.now && c.left > 0 && len(r.open) > 0 && !r.full() {
			r.withoutBooking(c, func() bool { return r.startInFreeRoom(c) })
		}
	}
	r.serve(func(c *candidate) bool { return c.sub.Request.Priority > 0 })
	for _, c := range r.overdue() {
		r.attempt(c)
	}
	r.serve(func(*candidate) bool { return true })
	r.vacate()
}

// fairOrder orders users who have candidates.
func fairOrder(a, b *user) int {
	x, y := a.queue[0], b.queue[0]
	return cmp.Or(cmp.Compare(urgency(y.sub), urgency(x.sub)), cmp.Compare(a.share, b.share), cmp.Compare(a.usage, b.usage),
		cmp.Compare(x.key(), y.key()))
}

// urgency is the part of a priority that counts against other users. The jobs of other sites come last.
func urgency(s *queuestate.Submission) int32 {
	if s.Request.Visitor != nil {
		return -1
	}
	return max(s.Request.Priority, 0)
}

// serve takes candidates from the users' queues in the fair order, for as long as the next one is wanted.
func (r *round) serve(wanted func(*candidate) bool) {
	for r.reasons != nil || !r.full() {
		var u *user
		for _, v := range r.users {
			if len(v.queue) > 0 && (u == nil || fairOrder(v, u) < 0) {
				u = v
			}
		}
		if u == nil || !wanted(u.queue[0]) {
			return
		}
		// A failure changes nobody's share, so the user stays first until a task starts.
		var failed *candidate
		for level := urgency(u.queue[0].sub); len(u.queue) > 0 && urgency(u.queue[0].sub) == level; u.queue = u.queue[1:] {
			c := u.queue[0]
			if c.left == 0 {
				continue
			}
			if failed != nil && alike(c, failed) {
				c.limitedBy = failed.limitedBy
			} else if r.attempt(c) {
				if c.left == 0 {
					u.queue = u.queue[1:]
				}
				break
			}
			if failed = c; r.reasons != nil {
				r.waiting = append(r.waiting, c)
			}
		}
	}
}

// alike reports whether a finds no room if b has found none.
func alike(a, b *candidate) bool {
	p, q := &cmp.Or(a.whole, a.sub).Request, &cmp.Or(b.whole, b.sub).Request
	sameLayout := func(x, y queuestate.Layout) bool {
		return x.Nodes == y.Nodes && x.Each.CPUs == y.Each.CPUs && x.Each.Memory == y.Each.Memory && slices.Equal(x.Each.Resources, y.Each.Resources)
	}
	return a.task == nil && b.task == nil && a.booking == nil && b.booking == nil && a.sub.Learned.Memory == b.sub.Learned.Memory && slices.Equal(a.avoid, b.avoid) &&
		p.Each.CPUs == q.Each.CPUs && p.Each.Memory == q.Each.Memory && p.Nodes == q.Nodes && p.Exclusive == q.Exclusive &&
		p.Time == q.Time && p.Priority == q.Priority && p.Processor == q.Processor && p.Preemptible == q.Preemptible &&
		p.Checkpoints == q.Checkpoints && slices.Equal(p.Each.Resources, q.Each.Resources) && slices.Equal(p.Labels, q.Labels) &&
		slices.Equal(p.On, q.On) && slices.Equal(p.NotOn, q.NotOn) && p.Interactive == q.Interactive && p.Reservation == q.Reservation &&
		(p.Split == q.Split || p.Split != nil && q.Split != nil && *p.Split == *q.Split) &&
		slices.Equal(p.Partitions, q.Partitions) && slices.Equal(p.Licenses, q.Licenses) && slices.EqualFunc(p.Layouts, q.Layouts, sameLayout)
}

// attempt finds room for the candidate's next task, and reports whether it did. If not, it may reserve some.
func (r *round) attempt(c *candidate) bool {
	if c.left == 0 || r.full() || r.limited(c) || r.unlicensed(c) {
		return false
	}
	if r.withoutBooking(c, func() bool {
		return r.startInAnyForm(c) || r.resumeElsewhere(c) || r.awaitMoves(c) || r.makeRoomByMoving(c) || r.preempt(c)
	}) {
		return true
	}
	if r.reserver == nil && c.booking == nil {
		r.reserve(c)
	}
	return false
}

// heirs returns the candidates for which tasks are being evicted or moved. They go first, so that nobody else takes that room.
func (r *round) heirs() []*candidate {
	var jobs []ids.Job
	for i := range r.tasks {
		t := &r.tasks[i]
		if t.Want == queuestate.Evict || t.Want == queuestate.Move || len(t.Nodes) == 0 && r.now-t.Changed < int64(minRun) {
			if job := t.heir(); job != 0 {
				jobs = append(jobs, job)
			}
		}
	}
	if len(jobs) == 0 {
		return nil
	}
	slices.Sort(jobs)
	jobs = slices.Compact(jobs)
	var heirs []*candidate // an array appears once for each such task
	for _, u := range r.users {
		for _, c := range u.queue {
			first := c.key()
			if c.task == nil {
				first = c.sub.JobOf(c.sub.Pending[0].First)
			}
			i, _ := slices.BinarySearch(jobs, first)
			for ; i < len(jobs) && c.includes(jobs[i]); i++ {
				heirs = append(heirs, c)
			}
		}
	}
	return heirs
}

// overdue returns the candidates that the fair order alone could starve, because their user has other tasks running.
// These are the tasks that have been suspended for long, and a large job of the user who has used least.
func (r *round) overdue() []*candidate {
	var list []*candidate
	var lightest *user
	late := func(c *candidate) bool {
		r.wake(c.since() + int64(patience))
		return r.now >= c.since()+int64(patience)
	}
	for _, u := range r.users {
		for _, c := range u.queue {
			if c.suspended() && c.left > 0 && late(c) {
				list = append(list, c)
			}
		}
		if len(u.queue) > 0 && urgency(u.queue[0].sub) >= 0 && (lightest == nil || u.usage < lightest.usage) {
			lightest = u
		}
	}
	slices.SortFunc(list, func(a, b *candidate) int {
		return cmp.Or(cmp.Compare(a.since(), b.since()), cmp.Compare(a.key(), b.key()))
	})
	if lightest == nil || r.full() {
		return list
	}
	c := lightest.queue[0]
	size := r.size(c)
	larger := slices.ContainsFunc(r.users, func(u *user) bool { return len(u.queue) > 0 && r.size(u.queue[0]) < size })
	served := slices.ContainsFunc(r.tasks, func(t task) bool { return t.user == lightest && t.share >= size })
	if !c.suspended() && larger && !served && late(c) {
		list = append(list, c)
	}
	return list
}

// size returns the share that the candidate's next task would have on the first node that suits it.
func (r *round) size(c *candidate) int64 {
	if c.suspended() {
		return c.task.share
	}
	if i := slices.IndexFunc(r.nodes, c.suits); i >= 0 {
		return share(c.need(r.nodes[i]), r.total) * int64(c.width())
	}
	return 0
}
