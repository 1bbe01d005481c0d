package rollout

import (
	"slices"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// A service with Membership.NetworkOf runs in the network namespace of its provider, which is usually a VPN client. These
// rules keep its traffic from leaving by another way.

// provider returns the service whose network the current version shares, if that exists.
func (s step) provider() (Peer, bool) {
	p := s.in.Peers[s.Current.App.NetworkOf]
	return p, p.Service != nil && p.Service.Provides(s.Service)
}

// networkVersion returns the version whose networks and ports the replicas have.
func (s step) networkVersion() *servicestate.Version {
	if p, ok := s.provider(); ok {
		return &p.Service.Current
	}
	return &s.Current
}

// followProvider retires the replicas whose provider is about to stop, and those of a version with another network. If
// the provider has ended by itself, its node stops them.
func (s step) followProvider() {
	p, provided := s.provider()
	for i := range s.Replicas {
		r := &s.Replicas[i]
		own := s.in.Replicas[r.Job]
		stops := func(other servicestate.Replica, o Observation) bool {
			return other.Retiring && o.Runs() && o.Node == own.Node
		}
		if v := s.VersionOf(r); v != nil && v.App.NetworkOf != s.Current.App.NetworkOf || provided && own.Runs() && p.has(stops) {
			r.Retiring = true
		}
	}
}

// Runs reports whether the replica's program may be running.
func (o Observation) Runs() bool { return o.Condition != Waiting && o.Condition < Ended }

// awaitedProvider says why no replica can join the provider now, or returns "". Unlike other dependencies, the provider
// delays every start, and without a limit.
func (s step) awaitedProvider() string {
	name, condition := s.Current.App.NetworkOf, servicestate.Started
	if slices.ContainsFunc(s.Current.DependsOn, func(d servicestate.Dependency) bool { return d.Service == name && d.Condition == servicestate.Healthy }) {
		condition = servicestate.Healthy
	}
	var why string
	switch p, ok := s.provider(); {
	case name == "", ok && p.offers(condition):
		return ""
	case !ok:
		why = "does not exist, or has no private network"
	case p.Service.Needed() == 0:
		why = "is not running"
	default:
		why = unmet(condition)
	}
	return "it shares the network of " + name + ", which " + why
}

// leavesProvider reports whether a rollback would take the service out of the network that it shares.
func (s step) leavesProvider() bool {
	return s.Current.App.NetworkOf != "" && s.Previous.App.NetworkOf != s.Current.App.NetworkOf
}
