package queue

import (
	"fmt"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// quota is the state of a user's limit during a round.
type quota struct {
	limit queuestate.Holding
	// held is what the user's jobs hold. A promised job counts from its admission, because it starts whatever the limit.
	held queuestate.Holding
	// wanted is what the first job that waits for the limit needs. Later jobs leave that to it, so they cannot starve it.
	wanted queuestate.Holding
}

func newQuota(in *Inputs, uid uint32) *quota {
	q, limited := in.Quotas[uid]
	if !limited {
		return nil
	}
	return &quota{limit: q.Limit, held: q.Unqueued}
}

// hold adds to what the user's jobs hold.
func (u *user) hold(jobs uint32, a amount) {
	if q := u.quota; q != nil {
		q.held = queuestate.Holding{Jobs: q.held.Jobs + jobs, Amount: plus(q.held.Amount, a)}
	}
}

// holdPlaced charges a task's allocation to its user's limit.
func (r *round) holdPlaced(t *task) {
	if t.user.quota == nil || len(t.Nodes) == 0 {
		return
	}
	var a amount
	for _, id := range t.Nodes {
		if n := r.node(id); n != nil {
			a = plus(a, t.on(n))
		}
	}
	if t.Want == queuestate.Suspend {
		a = restOf(a)
	}
	t.user.hold(1, a)
}

func times(a amount, k int) (sum amount) {
	for range k {
		sum = plus(sum, a)
	}
	return sum
}

// exceeded returns the part of a limit that need would exceed beside held, such as "cpus=8", or "".
func exceeded(limit, held, need queuestate.Holding) string {
	most, sum := limit.Amount, plus(held.Amount, need.Amount)
	switch {
	case limit.Jobs > 0 && need.Jobs > 0 && held.Jobs+need.Jobs > limit.Jobs:
		return fmt.Sprintf("jobs=%d", limit.Jobs)
	case most.CPUs > 0 && sum.CPUs > most.CPUs:
		return "cpus=" + cpuNumber(most.CPUs)
	case most.Memory > 0 && need.Amount.Memory > 0 && sum.Memory > most.Memory:
		return "mem=" + sizeText(most.Memory)
	}
	for _, r := range most.Resources {
		if r.Count > 0 && count(need.Amount, r.Name) > 0 && count(sum, r.Name) > r.Count {
			return resourceText(r)
		}
	}
	return ""
}

// holding returns what the candidate's next task would add to its limited user's account. An exclusive job counts with
// the largest node that suits it.
func (r *round) holding(c *candidate) queuestate.Holding {
	each := asked(&c.sub.Request)
	if c.suspended() { // it must be able to finish under a limit that was lowered after its start
		return queuestate.Holding{Amount: amount{CPUs: min(c.task.Each.CPUs, c.user.quota.limit.Amount.CPUs)}}
	}
	for _, n := range r.nodes {
		if c.suits(n) {
			need := c.need(n)
			each.CPUs, each.Memory = max(each.CPUs, need.CPUs), max(each.Memory, need.Memory)
		}
	}
	all := times(each, c.width())
	if q := &c.sub.Request; q.Each.Memory == 0 && !q.Exclusive { // a guess must not keep the job from ever running
		all.Memory = min(all.Memory, c.user.quota.limit.Amount.Memory)
	}
	return queuestate.Holding{Jobs: 1, Amount: all}
}

// holdFor charges the candidate's next task to its user's limit.
func (r *round) holdFor(c *candidate) {
	if c.user.quota != nil {
		h := r.holding(c)
		c.user.hold(h.Jobs, h.Amount)
	}
}

// limited reports whether the candidate must wait for its user's limit, and keeps the reason.
func (r *round) limited(c *candidate) bool {
	q := c.user.quota
	if c.limitedBy = nil; q == nil || c.sub.Promise != nil && !c.suspended() {
		return false
	}
	need, held := r.holding(c), q.held
	if part := exceeded(q.limit, queuestate.Holding{}, need); part != "" { // the limit was lowered after its submission
		c.limitedBy = &Reason{Code: UserLimit, Text: "asks for more than its user's limit of " + part, Advice: "ask an administrator to raise the limit"}
		return true
	}
	if !c.suspended() { // a suspended task must finish before what it holds is free
		held = queuestate.Holding{Jobs: held.Jobs + q.wanted.Jobs, Amount: plus(held.Amount, q.wanted.Amount)}
	}
	part := exceeded(q.limit, held, need)
	if part == "" {
		return false
	}
	c.limitedBy = &Reason{Code: UserLimit, Text: "waits because its user's other jobs have reached the limit of " + part,
		Advice: "end another job, or ask an administrator to raise the limit"}
	if q.wanted.Jobs == 0 && !c.suspended() {
		q.wanted = need
	}
	return true
}

// withinLimit is the opposite of limited for another form of a candidate, and changes nothing.
func (r *round) withinLimit(c *candidate) bool {
	q := c.user.quota
	return q == nil || exceeded(q.limit, queuestate.Holding{Jobs: q.held.Jobs + q.wanted.Jobs, Amount: plus(q.held.Amount, q.wanted.Amount)}, r.holding(c)) == ""
}

// beyondLimit returns the part of its user's limit that a new submission would exceed beside held, or "".
func (r *round) beyondLimit(s *queuestate.Submission, held queuestate.Holding) string {
	c := &candidate{sub: s, user: r.user(s.UID)}
	if q := c.user.quota; q != nil {
		return exceeded(q.limit, held, r.holding(c))
	}
	return ""
}
