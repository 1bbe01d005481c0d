package queue

import (
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// visitorWait is how long another site's job may wait here. It then fails, and its own site finds it another place.
const visitorWait = 30 * time.Second

// Overflow is what has found no room, and may run at other sites.
type Overflow struct {
	Submission *queuestate.Submission
	Jobs       []ids.Job // the next ones
}

// maxOverflow bounds Overflow.Jobs.
const maxOverflow = 32

func (r *round) overflow() (all []Overflow) {
	for _, c := range r.mobile {
		if c.left == 0 || c.limitedBy != nil || r.full() {
			continue
		}
		o := Overflow{Submission: c.sub}
		for next := *c; len(o.Jobs) < min(int(c.left), maxOverflow); next.taken++ {
			o.Jobs = append(o.Jobs, next.job())
		}
		all = append(all, o)
	}
	return all
}

// givesBack fails another site's job that has waited too long, and reports whether it did.
func (r *round) givesBack(c *candidate) bool {
	if c.sub.Request.Visitor == nil {
		return false
	}
	if limit := c.since() + int64(visitorWait); r.now < limit {
		r.wake(limit)
		return false
	}
	r.fail(c.key(), Resources, "it could not start in time, and returns to its own site")
	return true
}

// Idle returns what another site could use on each node that has CPUs to spare.
func Idle(in *Inputs) (free []queuestate.Amount) {
	r := newRound(in)
	r.run()
	for _, n := range r.open {
		if left := minus(n.capacity, plus(n.used, n.claimed)); left.CPUs > 0 && n.reservation == nil {
			free = append(free, left)
		}
	}
	return free
}

// TakeIdle removes a task's demand from the first result of Idle that has it, and reports whether one does.
func TakeIdle(idle []queuestate.Amount, need queuestate.Amount) bool {
	i := slices.IndexFunc(idle, func(free amount) bool { return fits(need, amount{}, free) })
	if i >= 0 {
		idle[i] = minus(idle[i], need)
	}
	return i >= 0
}

// ownVictims counts those that are not visitors.
func (p *clearing) ownVictims() int {
	return len(slices.DeleteFunc(slices.Concat(p.evict, p.suspend), func(t *task) bool { return t.sub.Request.Visitor != nil }))
}
