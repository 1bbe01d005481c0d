package step

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Distribution says which node gets which task. PMI and mpirun rely on consecutive tasks sharing a node, so a step takes
// another distribution only where the result is the same.
type Distribution uint8

// The distributions.
const (
	Block     Distribution = iota
	Cyclic                 // consecutive tasks go to consecutive nodes
	Arbitrary              // the request's Hosts name the node of each task
)

// ParseDistribution reads the value of srun --distribution. Its parts after a colon concern only binding.
func ParseDistribution(text string) (Distribution, error) {
	levels := strings.Split(strings.TrimSuffix(strings.ToLower(text), ",nopack"), ":")
	d, ok := map[string]Distribution{"*": Block, "block": Block, "cyclic": Cyclic, "arbitrary": Arbitrary}[levels[0]]
	for _, level := range levels[1:] {
		ok = ok && slices.Contains([]string{"*", "block", "cyclic", "fcyclic"}, level)
	}
	if !ok || len(levels) > 3 {
		return 0, fmt.Errorf("%q is not supported: want block, cyclic or arbitrary", text)
	}
	return d, nil
}

// distribute returns the shape of a request, if that has the request's distribution.
func (a *Allocation) distribute(r Request) (s shape, err error) {
	if r.Distribution == Arbitrary {
		switch {
		case len(r.Hosts) == 0:
			return s, errors.New("--distribution=arbitrary needs --nodelist, with the node of each task")
		case r.Tasks != 0 && r.Tasks != len(r.Hosts):
			return s, fmt.Errorf("--distribution=arbitrary: the step has %d tasks, but --nodelist has %d names", r.Tasks, len(r.Hosts))
		}
		r.Tasks, r.Nodes = len(r.Hosts), 0
	}
	if s, err = a.shape(r); err != nil {
		return s, err
	}
	switch r.Distribution {
	case Cyclic:
		if len(s.parts) > 1 && s.tasks > len(s.parts) {
			return s, errors.New("--distribution=cyclic is supported only on one node, or with one task on each")
		}
	case Arbitrary:
		var hosts []string
		for i, node := range s.required {
			hosts = append(hosts, slices.Repeat(a.Hosts[node:node+1], s.parts[i].tasks)...)
		}
		if !slices.EqualFunc(hosts, r.Hosts, func(x, y string) bool { return a.find(x) == a.find(y) }) {
			return s, fmt.Errorf("--distribution=arbitrary supports these nodes only in the order %s", strings.Join(hosts, ","))
		}
	}
	return s, nil
}
