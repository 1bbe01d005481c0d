package queue

import (
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// findResting gives each user the nodes that rest after quick failures of that user's tasks.
func (r *round) findResting() {
	for _, c := range r.in.Queue.Capacities {
		for _, s := range c.Streaks {
			if s.Rests(r.now) {
				u := r.user(s.UID)
				u.resting = append(u.resting, c.Node)
				if r.wake(s.Until); !s.Long() {
					u.brief = append(u.brief, c.Node)
				}
			}
		}
	}
	for i := range r.tasks {
		t := &r.tasks[i]
		if u := t.user; len(u.resting) > 0 && len(t.Nodes) > 0 && !slices.Contains(u.resting, t.Nodes[0]) {
			if u.sound == nil {
				u.sound = map[uint64]bool{}
			}
			u.sound[t.sub.Program] = true
		}
	}
}

// avoidFailures keeps the candidate from the nodes that rest for its user, and for a while from those where it has
// failed. It avoids only as many as leave it enough others, because a program that fails everywhere is itself at fault.
// For the same reason, a long rest applies only to a program that runs elsewhere.
func (r *round) avoidFailures(c *candidate) {
	var failed []ids.Node
	if t := c.task; t != nil && len(t.FailedOn) > 0 && !r.reached(t.Changed+int64(patience)) {
		failed = t.FailedOn
	}
	resting := c.user.brief
	if c.user.sound[c.sub.Program] {
		resting = c.user.resting
	}
	if len(failed)+len(resting) == 0 {
		return
	}
	for _, c.avoid = range [][]ids.Node{slices.Concat(failed, resting), resting, failed, failed[max(len(failed)-1, 0):], nil} {
		if len(c.avoid) > 0 && enough(r.nodes, c.width(), c.usable) {
			return
		}
	}
}

// avoiding returns a reason if the candidate would have room on the nodes that it avoids.
func (r *round) avoiding(c *candidate) (Reason, bool) {
	bold := *c
	bold.avoid = nil
	if len(c.avoid) == 0 || !enough(r.open, c.width(), func(n *node) bool { return n.hasRoom(&bold) }) {
		return Reason{}, false
	}
	i := slices.IndexFunc(r.open, func(n *node) bool { return slices.Contains(c.avoid, n.id) && n.hasRoom(&bold) })
	if i < 0 {
		return Reason{}, false
	}
	id, why := r.open[i].id, "its last runs"
	if slices.Contains(c.user.resting, id) {
		why = "several jobs of its user in a row"
	}
	return Reason{Code: BadNodes, Text: fmt.Sprintf("waits for another node than %v, where %s have failed", id, why),
		Advice: "it tries that node again within " + spanText(int64(patience))}, true
}
