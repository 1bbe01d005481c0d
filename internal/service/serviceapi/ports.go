package serviceapi

import (
	"context"
	"math"
	"net/netip"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// maxPorts bounds the ports of a version. Each port of a range counts.
	maxPorts = 1024
	// maxHostNetworkPorts bounds them in the node's network, where the cluster state must reserve both sides of each.
	maxHostNetworkPorts = 16
)

// Ports returns a request's ports in canonical form.
func Ports(given []*api.ServicePort) (ports []servicestate.Port, _ error) {
	if len(given) > maxPorts {
		return nil, invalid("%d ports: the limit is %d", len(given), maxPorts)
	}
	for _, g := range given {
		if max(g.Public, g.Target) > math.MaxUint16 {
			return nil, invalid("invalid port %d:%d: want numbers from 1 to 65535", g.Public, g.Target)
		}
		p := servicestate.Port{Public: uint16(g.Public), Target: uint16(g.Target), UDP: g.Udp}
		if g.Address != "" {
			a, err := netip.ParseAddr(g.Address)
			if a = a.Unmap(); err != nil || a.Zone() != "" || !a.IsGlobalUnicast() && !a.IsLoopback() && !a.IsUnspecified() {
				return nil, invalid("invalid address %q for port %d: want an IP address of a node, such as 127.0.0.1", state.Cut(g.Address, state.MaxText), g.Public)
			}
			p.Address = a.String()
		}
		ports = append(ports, p)
	}
	return ports, nil
}

func portsToAPI(ports []servicestate.Port) (out []*api.ServicePort) {
	for _, p := range ports {
		out = append(out, &api.ServicePort{Public: uint32(p.Public), Target: uint32(p.Target), Udp: p.UDP, Address: p.Address})
	}
	return out
}

func checkPorts(v *servicestate.Version) error {
	if v.HostNetwork && len(v.Ports) > maxHostNetworkPorts {
		return invalid("%d ports: the limit in the host's network is %d", len(v.Ports), maxHostNetworkPorts)
	}
	var seen []servicestate.Binding
	for _, p := range v.Ports {
		switch {
		case p.Public == 0 || p.Target == 0:
			return invalid("invalid port %d:%d: want numbers from 1 to 65535", p.Public, p.Target)
		case slices.ContainsFunc(seen, p.Binding().Overlaps):
			return invalid("public port %v is given twice", p.Binding())
		case v.HostNetwork && hasPublic(v.Ports, p.Target):
			return invalid("in the host's network, the replicas cannot listen on the public port %d; give them another, as in 80:8080", p.Target)
		}
		seen = append(seen, p.Binding())
	}
	return nil
}

// checkReserved also refuses ports on which nothing listens now: those of a rollback, and of replicas in the node's network.
func (sv *Server) checkReserved(s *servicestate.Service, others siblings) error {
	all, err := new(servicestate.Reader).Read(sv.cfg.State.View())
	for _, o := range all {
		if o.Name == s.Name || slices.ContainsFunc(others.leaving, func(l *servicestate.Service) bool { return l.Name == o.Name }) {
			continue
		}
		if b, taken := o.Reserves(&s.Current); taken {
			return errs.E(errs.Exists, "", "", "port %v is in use by service %s", b, o.Name).
				WithRemedy("choose another port; or, to update that service, use its name (unum apply --name for an application)")
		}
	}
	return err
}

// checkBound refuses a mistyped address. One that the service uses already may belong to a node that is down.
func (sv *Server) checkBound(ctx context.Context, was, v *servicestate.Version) error {
	known := map[string]bool{v.Address: true}
	for _, p := range was.Ports {
		known[p.Address] = known[p.Address] || p.Address != was.Address
	}
	for _, p := range v.Ports {
		if b := p.Binding(); !known[p.Address] && !b.Wildcard() && !b.Addr.IsLoopback() {
			if err := sv.cfg.Network.CheckNodeAddress(ctx, b.Addr); err != nil {
				return err
			}
			known[p.Address] = true
		}
	}
	return nil
}

func hasPublic(ports []servicestate.Port, n uint16) bool {
	return slices.ContainsFunc(ports, func(p servicestate.Port) bool { return p.Public == n })
}
