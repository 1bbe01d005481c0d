package queue

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// reservation keeps room on one node for the first candidate that does not fit.
type reservation struct {
	at   int64  // by then, time limits have made room on all its nodes; forever if they never do
	used amount // what is allocated at that time, including the candidate
	// stuck says that the candidate needs what suspended tasks hold, so they must be allowed to finish.
	stuck bool
}

// reserve keeps room for a candidate on the nodes where it can start first, if there are enough that could run it.
// It trusts only time limits. Without them it takes the nodes that lack least, which stay the same as they drain.
func (r *round) reserve(c *candidate) {
	type option struct {
		n     *node
		at    int64
		lacks int64
	}
	if !enough(r.nodes, c.width(), func(n *node) bool { return r.reservable(c, n) }) {
		return
	}
	var options []option
	for _, n := range r.nodes {
		if r.reservable(c, n) {
			options = append(options, option{n, r.roomAt(c, n), n.lacks(c.need(n))})
		}
	}
	slices.SortStableFunc(options, func(a, b option) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.lacks, b.lacks)) })
	options = options[:c.width()]
	at := options[len(options)-1].at
	for _, o := range options {
		used, kept := plus(o.n.used, c.need(o.n)), amount{}
		for _, t := range o.n.tasks {
			if t.Want == queuestate.Suspend {
				kept = plus(kept, t.held(o.n))
			}
			if at != forever && t.expiry(t.sub.Request.Time) <= at {
				used = minus(used, t.held(o.n))
			}
		}
		o.n.reservation = &reservation{at: at, used: used, stuck: !fits(c.need(o.n), kept, o.n.capacity)}
	}
	if r.reserver = c; !c.suspended() { // otherwise it could lack nodes and licences in turn
		r.await(c, licenses(c.sub))
	}
}

// reservable reports whether keeping room on the node would bring the candidate closer to its start.
func (r *round) reservable(c *candidate, n *node) bool {
	if !c.usable(n) || n.resumesFirst(c) || r.crowded(c, n) {
		return false
	}
	// A job that would run into a booking must not keep the node idle until then.
	return r.calendarAllows(c, n, r.now) || !fits(c.need(n), n.used, n.capacity)
}

func (r *round) cancelReservation() {
	r.reserver = nil
	for _, n := range r.nodes {
		n.reservation = nil
	}
}

// roomAt returns when the time limits of the node's tasks have made room for the candidate.
func (r *round) roomAt(c *candidate, n *node) int64 {
	tasks := slices.Clone(n.tasks)
	end := func(t *task) int64 { return t.expiry(t.sub.Request.Time) }
	slices.SortFunc(tasks, func(a, b *task) int { return cmp.Compare(end(a), end(b)) })
	need, used, at := c.need(n), n.used, r.now
	for _, t := range tasks {
		if fits(need, used, n.capacity) {
			break
		}
		used, at = minus(used, t.held(n)), max(at, end(t))
	}
	return at
}

// lacks returns the share of the node that must still become free for an amount.
func (n *node) lacks(need amount) int64 {
	return share(minus(plus(n.used, need), n.capacity), n.capacity)
}

// backfills reports whether the candidate can start on the node without delaying the reservation.
func (r *round) backfills(c *candidate, n *node) bool {
	v := n.reservation
	return v == nil || c == r.reserver || c.suspended() && v.stuck || r.endsBefore(c, v) || fits(c.need(n), v.used, n.capacity)
}

func (r *round) endsBefore(c *candidate, v *reservation) bool {
	return v.at != forever && after(r.now, c.limit()) <= v.at
}

// enterReservation accounts for a task that starts on a node with a reservation.
func (r *round) enterReservation(c *candidate, n *node) {
	if v := n.reservation; v != nil && !r.endsBefore(c, v) {
		v.used = plus(v.used, c.need(n))
	}
}
