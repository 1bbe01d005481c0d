package queue

import (
	"cmp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// estimatedTasks bounds the tasks whose start Explain simulates. Later starts are too uncertain to be worth the time.
const estimatedTasks = 300

// likelyTime returns how long a task of the submission probably runs, or 0 if nothing is known.
func likelyTime(s *queuestate.Submission) int64 {
	if limit := s.Request.Time; limit > 0 && s.Learned.Time > limit {
		return limit
	}
	return cmp.Or(s.Learned.Time, s.Request.Time)
}

// estimate returns the likely starts of the first waiting candidates. It lets the users take turns, and gives each task
// the earliest gap that the tasks before it leave. A start is forever if there is no gap, and now if the allocation alone
// does not explain the wait.
func (r *round) estimate() map[*candidate]int64 {
	starts := map[*candidate]int64{}
	if len(r.waiting) == 0 {
		return starts
	}
	profiles := make(map[*node]*profile, len(r.nodes))
	for _, n := range r.nodes {
		p := &profile{}
		for _, t := range n.tasks {
			end := t.expiry(likelyTime(t.sub))
			if end <= r.now { // it has outlived what was learned
				end = max(t.expiry(t.sub.Request.Time), r.now+int64(lingerTime))
			}
			if t.Want != queuestate.Suspend { // a suspended task is among the waiting ones
				p.add(t.held(n), r.now, end, 1)
			}
		}
		profiles[n] = p
	}
	var queues [][]*candidate
	position := map[*user]int{}
	for _, c := range r.waiting {
		i, seen := position[c.user]
		if !seen {
			i, position[c.user], queues = len(queues), len(queues), append(queues, nil)
		}
		if len(queues[i]) < estimatedTasks {
			queues[i] = append(queues[i], c)
		}
		if c.booking != nil {
			starts[c] = c.booking.start
		}
	}
	simulated := map[*candidate]uint32{}
	for budget := estimatedTasks; budget > 0 && len(queues) > 0; queues = slices.DeleteFunc(queues, func(q []*candidate) bool { return len(q) == 0 }) {
		for i := 0; i < len(queues) && budget > 0; i, budget = i+1, budget-1 {
			c := queues[i][0]
			at := r.simulate(c, profiles)
			if was := starts[c]; was == 0 || at > r.now && (was <= r.now && c.booking == nil || at < was) {
				starts[c] = at
			}
			if simulated[c]++; simulated[c] >= c.left || at == forever {
				queues[i] = queues[i][1:]
			}
		}
	}
	return starts
}

// simulate enters the candidate's next task into the earliest gap, and returns its start or forever.
func (r *round) simulate(c *candidate, profiles map[*node]*profile) int64 {
	duration := cmp.Or(likelyTime(c.sub), forever)
	if c.suspended() && duration != forever {
		duration = max(duration-c.task.Ran, int64(lingerTime))
	}
	at, nodes := together(r.usable(c), c.width(), r.now, func(n *node, from int64) int64 {
		return profiles[n].earliest(c.need(n), n.capacity, from, duration)
	})
	for _, n := range nodes {
		profiles[n].add(c.need(n), at, after(at, duration), 1)
	}
	return at
}

// predict adds a candidate's entry in the result of estimate to its reason.
func (r *round) predict(c *candidate, reason Reason, start int64) Reason {
	switch {
	case start > r.now && start != forever, start != 0 && c.booking != nil:
		reason.Start = start
	case reason.Code == NodesDown || reason.Code == Reservation || c.suspended():
	case start == 0:
		reason.Unsure = "too many jobs wait before it"
	case start == forever, reason.Code == Reserved && slices.ContainsFunc(r.nodes, (*node).reservedForLong):
		reason.Unsure = "the jobs before it have no time limit"
		if r.promisable(c) {
			const deadline = "with --time and --deadline it would get room in time, if necessary by preemption"
			reason.Advice = strings.TrimPrefix(reason.Advice+"; "+deadline, "; ")
		}
	}
	return reason
}

// reservedForLong reports whether the node has a reservation whose end no time limit tells.
func (n *node) reservedForLong() bool { return n.reservation != nil && n.reservation.at == forever }

// promisable reports whether the candidate is of a kind that may have a deadline, and preemption would make room for it.
func (r *round) promisable(c *candidate) bool {
	if q := &c.sub.Request; c.task != nil || len(c.sub.Array) > 0 || len(q.After) > 0 || q.Singleton || q.Deadline != 0 || len(q.Licenses) > 0 || q.Reservation != "" {
		return false
	}
	return enough(r.nodes, c.width(), func(n *node) bool {
		var kept amount
		for _, t := range n.tasks {
			if firm(t.sub) {
				kept = plus(kept, t.held(n))
			} else if !evictable(t.sub, t.Unsavable) {
				kept = plus(kept, restOf(t.held(n)))
			}
		}
		return c.usable(n) && fits(c.need(n), kept, n.capacity)
	})
}
