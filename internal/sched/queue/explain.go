package queue

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// Explain returns why jobs do not run. The key is a submission's ID for its pending tasks, and a task's job ID if the
// task waits to run again, is starting or suspended, or if its deadline is at risk. The reason of a running task has
// only AtRisk.
func Explain(in *Inputs) map[ids.Job]Reason {
	r := newRound(in)
	r.reasons = make(map[ids.Job]Reason, len(in.Queue.Submissions))
	r.run()
	r.waiting = slices.DeleteFunc(r.waiting, func(c *candidate) bool {
		if c.limitedBy != nil {
			r.reasons[c.key()] = *c.limitedBy
		}
		return c.limitedBy != nil || c.suspended() && r.reclaimed(c.task) != 0
	})
	starts := r.estimate()
	var last *candidate
	var reason Reason
	for i, c := range r.waiting {
		if i < 2 || last == r.reserver || c == r.reserver || c.user != last.user || !alike(c, last) {
			reason = r.diagnose(c)
		}
		last, r.reasons[c.key()] = c, r.predict(c, reason, starts[c])
	}
	r.warn()
	return r.reasons
}

func (r *round) starting(nodes []ids.Node) Reason {
	return Reason{Code: Starting, Text: "is starting on " + nodeList(nodes), Start: r.now}
}

// diagnose returns why a candidate that may start has found no room.
func (r *round) diagnose(c *candidate) Reason {
	k := c.width()
	if c.suspended() {
		text := "is suspended on " + c.task.Nodes[0].String()
		if job, ok := strings.CutPrefix(c.task.Why, forJob); ok {
			text += " for job " + job
		}
		return Reason{Code: Preempted, Text: text}
	}
	if !enough(r.nodes, k, c.usable) {
		if reason, found := r.reserved(c); found {
			return reason
		}
		return r.unavailable(c)
	}
	if reason, found := r.avoiding(c); found {
		return reason
	}
	if b := c.booking; b != nil {
		return Reason{Code: Resources, Text: fmt.Sprintf("waits for room, and starts on %s within %s to keep its deadline", nodeList(idsOf(b.nodes)), spanText(b.start-r.now))}
	}
	var room []*node
	for _, n := range r.open {
		if n.hasRoom(c) && !n.resumesFirst(c) {
			room = append(room, n)
		}
	}
	if len(room) >= k {
		if reason, found := r.withheld(c, room); found {
			return reason
		}
	}
	if first := cmp.Or(r.reserver, r.waiting[0]); first != c && r.competes(c, first) {
		return r.behind(c, first)
	}
	reason := Reason{Code: Resources, Text: "waits for " + r.shortage(c)}
	if need := asked(&c.sub.Request); need.CPUs > queuestate.CPU || need.Memory > 0 || k > 1 || c.sub.Request.Exclusive {
		reason.Advice = "a smaller request may start sooner"
	}
	return reason
}

// unavailable names the nodes whose return a candidate waits for.
func (r *round) unavailable(c *candidate) Reason {
	var away []ids.Node
	var seen [Reclaimed + 1]bool
	var states []string
	for _, n := range r.nodes {
		if n.Status != Up && c.suits(n) {
			if away = append(away, n.id); n.Asleep {
				states = []string{"asleep"}
			} else {
				seen[n.Status] = true
			}
		}
	}
	verb := "are"
	if len(away) == 1 {
		verb = "is"
	}
	for status, word := range [...]string{Down: "down", Drained: "drained", Reclaimed: "in use by an owner"} {
		if seen[status] {
			states = append(states, word)
		}
	}
	return Reason{Code: NodesDown, Text: fmt.Sprintf("waits for %s, which %s %s", nodeList(away), verb, strings.Join(states, " or ")), Advice: "see unum nodes"}
}

// withheld says why a candidate may not use nodes whose allocation has room for it.
func (r *round) withheld(c *candidate, room []*node) (Reason, bool) {
	for _, n := range room {
		switch {
		case !r.calendarAllows(c, n, r.now):
			return Reason{Code: Reserved, Text: fmt.Sprintf("waits because the room on %v is promised to a job with a deadline", n.id),
				Advice: "with a shorter --time it may fit in before"}, true
		case !r.backfills(c, n):
			reason := Reason{Code: Reserved, Text: fmt.Sprintf("waits because the room on %v is kept for job %d", n.id, r.reserver.key())}
			if at := n.reservation.at; at != forever && at > r.now {
				reason.Advice = fmt.Sprintf("with a --time below %s it could start now", spanText(at-r.now))
			}
			return reason, true
		case !r.measuredFits(c, n, 0):
			free := int64(n.Load.MemTotal) - int64(n.Load.MemUsed) - n.unseen.Memory
			return Reason{Code: Resources, Text: fmt.Sprintf("waits for %s of memory, but only %s is free on %v", sizeText(measured(c, n)), sizeText(free), n.id),
				Advice: "end the programs that use the memory, or ask for less with --mem"}, true
		}
	}
	return Reason{}, false
}

// competes reports whether two candidates want a common node.
func (r *round) competes(a, b *candidate) bool {
	return slices.ContainsFunc(r.nodes, func(n *node) bool { return a.usable(n) && b.usable(n) })
}

// behind says why another candidate goes first.
func (r *round) behind(c, first *candidate) Reason {
	text := "waits behind job " + strconv.FormatUint(uint64(first.key()), 10)
	switch {
	case urgency(first.sub) > urgency(c.sub) || first.user == c.user && first.sub.Request.Priority > c.sub.Request.Priority:
		text += ", which has a higher priority"
	case first.user != c.user:
		name := cmp.Or(printable.String(r.in.Users[first.user.uid]), fmt.Sprintf("user %d", first.user.uid))
		text += " of " + name + ", whose turn comes first"
	}
	reason := Reason{Code: Priority, Text: text}
	if first.user == c.user && first.sub != c.sub && !first.suspended() {
		reason.Advice = "unum hold lets it pass your jobs that wait before it"
	}
	return reason
}

// shortage names what a candidate lacks on the node that comes closest.
func (r *round) shortage(c *candidate) string {
	q := &c.sub.Request
	if k := c.width(); q.Exclusive && k == 1 {
		return "an empty node"
	} else if q.Exclusive {
		return fmt.Sprintf("%d empty nodes", k)
	} else if k > 1 {
		return fmt.Sprintf("room on %d nodes at once", k)
	}
	n := slices.MinFunc(r.usable(c), func(a, b *node) int { return cmp.Compare(a.lacks(c.need(a)), b.lacks(c.need(b))) })
	need, used := c.need(n), plus(n.used, n.claimed)
	var missing []string
	if !fits(cpusOf(need), used, n.capacity) {
		missing = append(missing, cpuText(need.CPUs))
	}
	if !fits(amount{Memory: need.Memory}, used, n.capacity) {
		missing = append(missing, sizeText(need.Memory)+" of memory")
	}
	for i, res := range need.Resources {
		if !fits(amount{Resources: need.Resources[i : i+1]}, used, n.capacity) {
			missing = append(missing, resourceText(res))
		}
	}
	return cmp.Or(andList(missing), "its turn")
}

// warn sets AtRisk for the promises that the calendar cannot keep.
func (r *round) warn() {
	waiting := map[ids.Job]*candidate{}
	for _, c := range r.promised {
		waiting[c.sub.ID] = c
	}
	placed := map[ids.Job]*task{}
	for i := range r.tasks {
		if t := &r.tasks[i]; t.sub.Promise != nil && len(t.Nodes) > 0 {
			placed[t.sub.ID] = t
		}
	}
	for i := range r.in.Queue.Submissions {
		s := &r.in.Queue.Submissions[i]
		if s.Promise == nil {
			continue
		}
		if why := r.risk(s, waiting[s.ID], placed[s.ID]); why != "" {
			reason := r.reasons[s.ID]
			reason.AtRisk = why
			r.reasons[s.ID] = reason
		}
	}
}

// risk returns why a promised job may miss its deadline, or "". The job waits as c, is placed as t, or neither.
func (r *round) risk(s *queuestate.Submission, c *candidate, t *task) string {
	late := func(end int64) string { return "it may end " + spanText(end-s.Request.Deadline) + " late" }
	switch {
	case r.now > s.Request.Deadline:
		return "its deadline has passed"
	case t != nil:
		if i := slices.IndexFunc(t.Nodes, r.down); i >= 0 {
			return fmt.Sprintf("its node %v is down", t.Nodes[i])
		}
		if id := r.reclaimed(t); id != 0 {
			return fmt.Sprintf("the owner of its node %v is using that machine", id)
		}
		if end := t.expiry(s.Request.Time); end > s.Request.Deadline {
			return late(end)
		}
		return ""
	case s.Held:
		return "it is held"
	case c != nil && c.booking != nil && inTime(s, c.booking.start):
		return ""
	}
	why := "no node can guarantee room for it"
	if c != nil && c.booking != nil {
		why = late(after(c.booking.start, s.Request.Time))
	}
	for _, id := range s.Promise.Nodes {
		if r.down(id) {
			return fmt.Sprintf("its node %v is down, and %s", id, why)
		} else if r.in.Nodes[id].Status == Drained {
			return fmt.Sprintf("its node %v is drained, and %s", id, why)
		} else if r.in.Nodes[id].Status == Reclaimed {
			return fmt.Sprintf("the owner of its node %v is using that machine, and %s", id, why)
		}
	}
	return why
}
