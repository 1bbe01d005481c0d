package controller

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// withNetworkPartners returns the named service, its provider, and the services that share its network.
func withNetworkPartners(services []*servicestate.Service, name string) (found []*servicestate.Service) {
	i := slices.IndexFunc(services, func(s *servicestate.Service) bool { return s.Name == name })
	for _, s := range services {
		if i >= 0 && (s.Name == name || s.Provides(services[i]) || services[i].Provides(s)) {
			found = append(found, s)
		}
	}
	return found
}

// linkProviders sets Status.provider and Status.sharers.
func linkProviders(all []*Status) {
	for _, s := range all {
		if s.Current.App.NetworkOf == "" {
			continue
		}
		if i := slices.IndexFunc(all, func(p *Status) bool { return p.Provides(s.Service) }); i >= 0 {
			s.provider, all[i].sharers = all[i], append(all[i].sharers, s)
		}
	}
}

// onlyNodes returns rollout.Layout.Only. A service that shares a network needs its provider's node, and the provider
// needs the node to which such a service is pinned.
func (s *Status) onlyNodes() []ids.Node {
	if pin := s.sharersPin(); pin != 0 {
		return []ids.Node{pin}
	} else if s.Current.App.NetworkOf == "" {
		return nil
	}
	nodes := []ids.Node{}
	if p := s.provider; p != nil {
		for _, r := range p.Replicas {
			if o := p.Observed[r.Job]; !r.Retiring && o.Node != 0 && o.Condition < rollout.Ended {
				nodes = append(nodes, o.Node)
			}
		}
	}
	return nodes
}

// sharersPin returns the node that a service in the network of s cannot leave, or 0.
func (s *Status) sharersPin() ids.Node {
	for _, sharer := range s.sharers {
		if l, err := Launch(&sharer.Current); err == nil && l.Restart.Only != 0 && sharer.Wanted > 0 && !sharer.Removing {
			return l.Restart.Only
		}
	}
	return 0
}

// awaitsSharers reports whether a retiring replica must run on until the replicas in its network have stopped. A VPN
// client that stops may remove its firewall.
func (s *Status) awaitsSharers(job ids.Job) bool {
	own := s.Observed[job]
	for _, sharer := range s.sharers {
		for _, o := range sharer.Observed {
			if own.Runs() && o.Runs() && o.Node == own.Node {
				return true
			}
		}
	}
	return false
}
