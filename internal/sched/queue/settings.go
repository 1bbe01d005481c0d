package queue

import (
	"fmt"
	"iter"
	"slices"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// This file applies what administrators have defined. None of it fails a job, because they may change it back.

func (n *node) applySettings(settings *queuestate.Settings, now int64) {
	n.divided, n.now = len(settings.Partitions) > 0, now
	for i := range settings.Partitions {
		if p := &settings.Partitions[i]; p.Has(n.id) {
			n.partitions = append(n.partitions, p.Name)
		}
	}
	for i := range settings.Reservations {
		if w := &settings.Reservations[i]; w.End > now && slices.Contains(w.Nodes, n.id) {
			n.windows = append(n.windows, w)
		}
	}
}

// within reports whether the node belongs to a partition and to the reservation of a request.
func (n *node) within(q *queuestate.Request) bool {
	return (!n.divided || len(q.Partitions) == 0 || slices.ContainsFunc(q.Partitions, func(p string) bool { return slices.Contains(n.partitions, p) })) &&
		(q.Reservation == "" || slices.ContainsFunc(n.windows, func(w *queuestate.Reservation) bool { return w.Name == q.Reservation }))
}

// reservedAgainst returns another's reservation of the node into which the candidate could run, or nil.
func (n *node) reservedAgainst(c *candidate) *queuestate.Reservation {
	for _, w := range n.windows {
		if q := &c.sub.Request; w.Name != q.Reservation && max(after(n.now, c.limit()), q.Deadline) > w.Start {
			return w
		}
	}
	return nil
}

// reserved returns a reason if only reservations keep the candidate from enough nodes.
func (r *round) reserved(c *candidate) (Reason, bool) {
	var first *queuestate.Reservation
	if !enough(r.nodes, c.width(), func(n *node) bool {
		if n.Status != Up || !c.suits(n) {
			return false
		}
		if w := n.reservedAgainst(c); w != nil && (first == nil || w.End < first.End) {
			first = w
		}
		return true
	}) || first == nil {
		return Reason{}, false
	}
	reason := Reason{Code: Reservation, Text: "waits for the end of reservation " + first.Name}
	if first.Start > r.now {
		reason.Text = "would not end before reservation " + first.Name + " begins"
		reason.Advice = fmt.Sprintf("with a --time below %s it may start before", spanText(first.Start-r.now))
	}
	return reason, true
}

// inForm returns a submission with one layout and at most one partition.
func inForm(s *queuestate.Submission, l queuestate.Layout, partitions []string) *queuestate.Submission {
	if l.Nodes == s.Request.Nodes && slices.Equal(partitions, s.Request.Partitions) {
		return s
	}
	form := *s
	form.Request.Nodes, form.Request.Each, form.Request.Partitions = l.Nodes, l.Each, partitions
	return &form
}

// asPlaced returns a submission in the form that a task has. A reservation that is over no longer binds it.
func (r *round) asPlaced(s *queuestate.Submission, t *queuestate.Task) *queuestate.Submission {
	var partitions []string
	if t.Partition != "" {
		if partitions = []string{t.Partition}; r.in.Settings.Partition(t.Partition) == nil {
			partitions = s.Request.Partitions
		}
	}
	l, _ := s.Request.Layout(len(t.Nodes))
	if len(t.Shares) > 0 { // no layout may have that many nodes
		l.Nodes = uint32(len(t.Nodes))
	}
	if s = inForm(s, l, partitions); s.Request.Reservation != "" && r.outOfReservation(&s.Request, true) != nil {
		free := *s
		free.Request.Reservation = ""
		return &free
	}
	return s
}

// obstacle returns why a form of a job cannot run. It is a function so that Schedule does not pay for the text.
type obstacle = func() Reason

// forms yields the forms of a submission in the order of preference, each with its obstacle or nil. With now, a form must
// be allowed to start at present.
func (r *round) forms(s *queuestate.Submission, now bool) iter.Seq2[*queuestate.Submission, obstacle] {
	return func(yield func(*queuestate.Submission, obstacle) bool) {
		q := &s.Request
		for i := range max(len(q.Partitions), 1) {
			partitions := q.Partitions[i:min(i+1, len(q.Partitions))]
			for k := range 1 + len(q.Layouts) {
				l := queuestate.Layout{Nodes: q.Nodes, Each: q.Each}
				if k > 0 {
					l = q.Layouts[k-1]
				}
				if form := inForm(s, l, partitions); !yield(form, r.hinders(form, now)) {
					return
				}
			}
		}
	}
}

// hinders returns what the settings have against one form of a submission, or nil.
func (r *round) hinders(s *queuestate.Submission, now bool) obstacle {
	q := &s.Request
	if o := r.outOfReservation(q, now); o != nil {
		return o
	}
	var p *queuestate.Partition
	reason := func(code Code, format string, args ...any) obstacle {
		return func() Reason {
			return Reason{Code: code, Text: fmt.Sprintf(format, args...), Advice: "see sinfo; scontrol update changes a job's partition and limit"}
		}
	}
	if len(q.Partitions) > 0 && len(r.in.Settings.Partitions) > 0 {
		switch p = r.in.Settings.Partition(q.Partitions[0]); {
		case p == nil:
			return reason(PartitionMissing, "asks for partition %s, which no longer exists", q.Partitions[0])
		case !p.AllowsTime(q.Time) && q.Time == 0:
			return reason(PartitionTime, "has no time limit, but partition %s allows at most %s", p.Name, spanText(p.MaxTime))
		case !p.AllowsTime(q.Time):
			return reason(PartitionTime, "asks for %s, but partition %s allows at most %s", spanText(q.Time), p.Name, spanText(p.MaxTime))
		case !p.AllowsNodes(q.Nodes):
			return reason(PartitionNodes, "asks for %d nodes, but partition %s allows at most %d", q.Nodes, p.Name, p.MaxNodes)
		case p.Down && now:
			return reason(PartitionDown, "waits for partition %s, which is down", p.Name)
		}
	}
	if p == nil && q.Reservation == "" || possible(r.nodes, q) {
		return nil
	}
	return func() Reason {
		if p == nil {
			return Reason{Code: Reservation, Text: impossible(r.nodes, q)}
		}
		return Reason{Code: PartitionMissing, Text: impossible(r.nodes, q), Advice: "see sinfo"}
	}
}

// outOfReservation returns an obstacle if a request's reservation is over or, with now, has not begun.
func (r *round) outOfReservation(q *queuestate.Request, now bool) obstacle {
	if q.Reservation == "" {
		return nil
	}
	switch w := r.in.Settings.Reservation(q.Reservation); {
	case w == nil || w.End <= r.in.Now:
		return func() Reason {
			return Reason{Code: Reservation, Text: "asks for reservation " + q.Reservation + ", which has ended or does not exist",
				Advice: "scontrol update with an empty Reservation= lets a job run without it"}
		}
	case now && w.Start > r.in.Now:
		return func() Reason {
			return Reason{Code: Reservation, Text: fmt.Sprintf("waits for reservation %s, which begins in %s", w.Name, spanText(w.Start-r.in.Now)), Start: w.Start}
		}
	}
	return nil
}

// shape gives the candidate the first form that the nodes which are up could hold, or else that any could. It returns an
// obstacle if the settings allow no form.
func (r *round) shape(c *candidate) (first obstacle) {
	whole := c.sub
	q := &whole.Request
	if len(q.Layouts) == 0 && len(q.Partitions) <= 1 && q.Split == nil {
		return r.hinders(whole, true)
	}
	var best *queuestate.Submission
	suited := false
	for form, o := range r.forms(whole, true) {
		if c.sub = form; o != nil {
			if first == nil {
				first = o
			}
		} else if enough(r.nodes, c.width(), c.usable) {
			best = form
			break
		} else if suits := enough(r.nodes, c.width(), c.suits); best == nil || suits && !suited {
			best, suited = form, suits
		}
	}
	if best == nil {
		c.sub = whole
		return first
	}
	c.sub, c.whole = best, whole
	return nil
}

// startInAnyForm is startInFreeRoom for the first form that has room. Only the preferred one preempts or reserves room.
func (r *round) startInAnyForm(c *candidate) bool {
	if c.whole == nil {
		return r.startInFreeRoom(c)
	}
	if len(r.open) == 0 {
		return false
	}
	preferred := c.sub
	defer func() { c.sub = preferred }()
	for form, o := range r.forms(c.whole, true) {
		if c.sub = form; o == nil && r.withinLimit(c) && r.startInFreeRoom(c) {
			return true
		}
	}
	return r.startUnevenly(c)
}

func licenses(s *queuestate.Submission) amount { return amount{Resources: s.Request.Licenses} }

// beyondLicenses returns which licence a submission needs more of than there is, or "".
func (r *round) beyondLicenses(s *queuestate.Submission) string {
	for _, l := range s.Request.Licenses {
		if total := count(amount{Resources: r.in.Settings.Licenses}, l.Name); l.Count > total {
			return fmt.Sprintf("asks for the licence %s, but the cluster has %d", resourceText(l), total)
		}
	}
	return ""
}

// unlicensed reports whether the candidate must wait for licences, and keeps the reason. A suspended task has kept its own.
func (r *round) unlicensed(c *candidate) bool {
	if len(c.sub.Request.Licenses) == 0 || c.suspended() {
		return false
	}
	if text := r.beyondLicenses(c.sub); text != "" {
		c.limitedBy = &Reason{Code: Licenses, Text: text, Advice: "see scontrol show licenses"}
		return true
	}
	taken := minus(plus(r.licensed, r.awaited), c.awaits)
	for i, l := range c.sub.Request.Licenses {
		need := amount{Resources: c.sub.Request.Licenses[i : i+1]}
		if fits(need, taken, amount{Resources: r.in.Settings.Licenses}) {
			continue
		}
		if count(r.awaited, l.Name) == 0 {
			r.await(c, need)
		}
		c.limitedBy = &Reason{Code: Licenses, Text: "waits for the licence " + resourceText(l)}
		return true
	}
	return false
}

// await keeps licences for the candidate, in place of those that it has kept so far.
func (r *round) await(c *candidate, need amount) {
	r.awaited, c.awaits = plus(minus(r.awaited, c.awaits), need), need
}

// Licensed returns the licences that tasks hold now.
func Licensed(q *queuestate.Queue) []queuestate.Resource {
	var held amount
	for i := range q.Tasks {
		if s := submission(q, q.Tasks[i].Submission); s != nil && q.Tasks[i].Placed() {
			held = plus(held, licenses(s))
		}
	}
	return held.Resources
}
