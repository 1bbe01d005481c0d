package queue

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// Spare is the capacity on which the tasks of unresponsive nodes could run again.
type Spare struct {
	nodes []*node
	tasks map[ids.Job]*task
}

// NewSpare leaves out the given nodes.
func NewSpare(in *Inputs, without []ids.Node) *Spare {
	r := newRound(in)
	s := &Spare{tasks: map[ids.Job]*task{}}
	s.nodes = slices.DeleteFunc(r.nodes, func(n *node) bool { return !n.Asleep && (n.Status != Up || slices.Contains(without, n.id)) })
	for i := range r.tasks {
		s.tasks[r.tasks[i].Job] = &r.tasks[i]
	}
	return s
}

// Take reports whether a placed task could start again now, and sets that capacity aside. With later, nodes
// count that are busy or asleep.
func (s *Spare) Take(job ids.Job, later bool) bool {
	t := s.tasks[job]
	if t == nil {
		return false
	}
	c := candidate{sub: t.sub}
	var fit []*node
	for _, n := range s.nodes {
		if c.suits(n) && !slices.Contains(t.Declined, n.id) && (later || !n.Asleep && (slices.Contains(t.Nodes, n.id) || n.hasRoom(&c))) {
			fit = append(fit, n)
		}
	}
	if len(fit) < c.width() {
		return false
	}
	for _, n := range fit[:c.width()] {
		if !slices.Contains(t.Nodes, n.id) {
			n.used = plus(n.used, c.need(n))
		}
	}
	return true
}
