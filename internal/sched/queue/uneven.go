package queue

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// portion is some of the processes of a task that has a Split, on one node.
type portion struct {
	*node
	count uint32
}

// startUnevenly starts the candidate's next task on the fewest nodes whose free room adds up to it. It changes c.sub.
func (r *round) startUnevenly(c *candidate) bool {
	q := &c.whole.Request
	if q.Split == nil {
		return false
	}
	for i := range max(len(q.Partitions), 1) {
		form := *c.whole
		form.Request.Partitions, c.sub = q.Partitions[i:min(i+1, len(q.Partitions))], &form
		least := max(q.Nodes, 2)
		form.Request.Nodes = least // the calendar must know that a gang does not yield
		if portions := r.portions(c); len(portions) >= int(least) && len(portions) <= int(q.Split.Nodes) && r.startPortions(c, portions) {
			return true
		}
	}
	return false
}

// resize makes c.sub, which is a copy, ask for some processes on each node.
func (c *candidate) resize(count uint32) {
	q := &c.whole.Request
	c.sub.Request.Each = amount{CPUs: q.Split.CPUs * queuestate.CPUs(count), Memory: cmp.Or(q.Split.Memory*int64(count), q.Each.Memory)}
}

// portions fills the nodes with the most room, and returns them in order. It returns nil if there is too little.
func (r *round) portions(c *candidate) (all []portion) {
	q := &c.whole.Request
	for _, n := range r.open {
		if c.resize(1); !r.fitsNow(c, n) {
			continue
		}
		for count := uint32(min(q.Each.CPUs, n.capacity.CPUs-n.used.CPUs) / q.Split.CPUs); count > 0; count-- {
			if c.resize(count); r.fitsNow(c, n) {
				all = append(all, portion{n, count})
				break
			}
		}
	}
	slices.SortStableFunc(all, func(a, b portion) int { return cmp.Compare(b.count, a.count) })
	left := q.Split.Count
	for i := range all {
		all[i].count = min(all[i].count, left)
		if left -= all[i].count; left == 0 {
			return slices.SortedFunc(slices.Values(all[:i+1]), func(a, b portion) int { return cmp.Compare(a.id, b.id) })
		}
	}
	return nil
}

// startPortions starts the task, unless the settings or its user's limit forbid that many nodes.
func (r *round) startPortions(c *candidate, portions []portion) bool {
	s, n := queuestate.Start{Job: c.job()}, int64(len(portions))
	var sum amount
	var stated int64
	for _, p := range portions {
		c.resize(p.count)
		need := c.need(p.node)
		sum, stated = plus(sum, need), stated+c.sub.Request.Each.Memory
		s.Nodes, s.Shares = append(s.Nodes, p.id), append(s.Shares, queuestate.Share{Count: p.count, CPUs: need.CPUs, Memory: need.Memory})
	}
	s.Each = amount{CPUs: sum.CPUs / queuestate.CPUs(n), Memory: sum.Memory / n}
	mean := amount{CPUs: s.Each.CPUs, Memory: stated / n}
	if c.sub.Request.Nodes, c.sub.Request.Each = uint32(n), mean; r.hinders(c.sub, true) != nil || !r.withinLimit(c) {
		return false
	}
	for _, p := range portions {
		c.resize(p.count)
		r.enterCalendar(c, p.node)
		r.enterReservation(c, p.node)
	}
	c.sub.Request.Each = mean
	r.addStart(c, s)
	return true
}
