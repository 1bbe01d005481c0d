package controller

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/rollout"
)

// partnerNodes returns the nodes of the services that share writable files or a network with s, also through others. A Compose
// file assumes one kernel for sockets, inotify and shared memory. Services with several replicas spread instead.
func partnerNodes(s *Status, all []*Status) (nodes []ids.Node) {
	if i := slices.IndexFunc(all, func(o *Status) bool { return s.OneOff != "" && o.Name == s.OneOff }); i >= 0 { // it shares all files of that service
		return append(all[i].nodes(), partnerNodes(all[i], all)...)
	}
	roots := map[*Status]*jobstate.Root{}
	for _, o := range all {
		if app := s.Current.App.Name; app == "" || o.Current.App.Name != app || o.Owner != s.Owner || o.Wanted != 1 {
			continue
		}
		if l, err := Launch(&o.Current); err == nil && l.Root != nil {
			roots[o] = l.Root
		}
	}
	if roots[s] == nil {
		return nil
	}
	group := []*Status{s}
	for i := 0; i < len(group); i++ {
		for _, o := range all {
			linked := o.provider == group[i] || group[i].provider == o
			if roots[o] != nil && !slices.Contains(group, o) && (linked || mounts.Connect(roots[group[i]].Mounts, roots[o].Mounts)) {
				group = append(group, o)
			}
		}
	}
	for _, partner := range group[1:] {
		if pin := roots[partner].Host; pin != 0 { // it cannot follow the others
			nodes = slices.Insert(nodes, 0, pin)
		}
		nodes = append(nodes, partner.nodes()...)
	}
	return nodes
}

// nodes returns the nodes of the replicas that have not ended.
func (s *Status) nodes() (nodes []ids.Node) {
	for _, r := range s.Replicas {
		if o := s.Observed[r.Job]; o.Node != 0 && o.Condition < rollout.Ended {
			nodes = append(nodes, o.Node)
		}
	}
	return nodes
}
