package queue

import (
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

// IdleCPUs returns the CPUs that another site could use on each node that has some.
func IdleCPUs(in *Inputs) (free []queuestate.CPUs) {
	r := newRound(in)
	r.run()
	for _, n := range r.open {
		if cpus := n.capacity.CPUs - n.used.CPUs - n.claimed.CPUs; cpus > 0 && n.reservation == nil {
			free = append(free, cpus)
		}
	}
	return free
}
