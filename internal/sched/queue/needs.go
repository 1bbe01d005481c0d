package queue

import (
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// WithUp returns the inputs as they would be if some more nodes were up.
func (in *Inputs) WithUp(nodes []ids.Node) *Inputs {
	out := *in
	out.Nodes = maps.Clone(in.Nodes)
	for _, id := range nodes {
		if n, member := in.Nodes[id]; member {
			out.Nodes[id] = Node{Status: Up, Labels: n.Labels}
		}
	}
	return &out
}

// Needs returns the nodes that should be awake for the queue's sake, each with one job that needs it. Of the spare nodes,
// which are not up, it takes only those that are booked or let more tasks run, and prefers the first.
func Needs(in *Inputs, spare []ids.Node) map[ids.Node]ids.Job {
	needs := wanted(in, spare)
	r := newRound(in)
	r.gather()
	for _, c := range r.promised {
		for _, id := range c.sub.Promise.Nodes {
			needs[id] = c.key()
		}
	}
	for i := range r.tasks {
		if t := &r.tasks[i]; len(t.Nodes) > 1 || len(t.Each.Resources) > 0 || t.sub.Request.Interactive || t.sub.Request.Visitor != nil { // it cannot migrate
			for _, id := range t.Nodes {
				needs[id] = t.Job
			}
		}
	}
	for _, u := range r.users {
		for _, c := range slices.DeleteFunc(u.queue, r.limited) {
			for _, n := range r.nodes {
				if needs[n.id] == 0 && c.usable(n) {
					needs[n.id] = c.key()
				}
			}
		}
	}
	return needs
}

// wanted runs the scheduler with all spare nodes, and then drops each without which as many tasks run.
func wanted(in *Inputs, spare []ids.Node) map[ids.Node]ids.Job {
	needs := map[ids.Node]ids.Job{}
	if len(spare) == 0 {
		return needs
	}
	best, jobs := trial(in, spare)
	if base, _ := trial(in, nil); best <= base {
		return needs
	}
	for i := len(spare) - 1; i >= 0; i-- {
		fewer := slices.Concat(spare[:i], spare[i+1:])
		if jobs[spare[i]] == 0 {
			spare = fewer
		} else if gain, placed := trial(in, fewer); gain >= best {
			spare, jobs = fewer, placed
		}
	}
	for _, id := range spare {
		if jobs[id] != 0 {
			needs[id] = jobs[id]
		}
	}
	return needs
}

// trial returns how many more tasks would run after one round with some more nodes, and a job that each node would get.
func trial(in *Inputs, up []ids.Node) (gain int, jobs map[ids.Node]ids.Job) {
	d := Schedule(in.WithUp(up)).Decision
	gain, jobs = len(d.Starts), map[ids.Node]ids.Job{}
	for _, s := range d.Starts {
		for _, id := range s.Nodes {
			jobs[id] = s.Job
		}
	}
	for _, o := range d.Orders {
		switch {
		case o.Lost:
		case o.Move != nil: // it resumes a task, or makes room for one
			gain++
			jobs[o.Move.To] = o.Job
		case o.Want == queuestate.Run:
			gain++
		case o.Want == queuestate.Suspend:
			gain--
		}
	}
	return gain, jobs
}
