package compose

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func (s *service) network() {
	if key, ok := strings.CutPrefix(s.NetworkMode, types.ServicePrefix); ok {
		s.shareNetwork(key)
		return
	}
	hosts := slices.Sorted(slices.Values(s.ExtraHosts.AsList("=")))
	switch s.NetworkMode {
	case "", "none":
	case "bridge", "default": // Docker's default bridge has no names
		s.spec.App.Networks = []*api.ServiceAttachment{{Name: s.r.app.Name + "_bridge", Aliases: s.linkNames()}}
	case "host":
		s.spec.HostNetwork = true
		for _, host := range hosts {
			s.option(s.at("extra_hosts"), &api.ContainerOptions{ExtraHosts: []string{strings.Replace(host, "=host-gateway", "=127.0.0.1", 1)}})
		}
		for name, values := range map[string][]string{"dns": s.DNS, "dns_search": s.DNSSearch, "dns_opt": s.DNSOpts} {
			if len(values) > 0 {
				s.at(name).refuse("a container in its node's network uses the node's resolver")
			}
		}
		return
	default:
		s.at("network_mode").refuse("want host, bridge, none, or a service or container of this application")
	}
	s.spec.Network = &api.ServiceNetwork{Dns: s.DNS, DnsSearch: s.DNSSearch, DnsOptions: s.DNSOpts, ExtraHosts: hosts}
	for name, own := range sorted(s.Networks) {
		own, n := cmp.Or(own, &types.ServiceNetworkConfig{}), s.r.project.Networks[name]
		aliases := slices.Concat([]string{s.Name, cmp.Or(s.ContainerName, s.r.app.Name+"-"+s.Name+"-1"), s.hostname()}, own.Aliases, s.linkNames())
		slices.Sort(aliases)
		s.spec.App.Networks = append(s.spec.App.Networks, &api.ServiceAttachment{Name: n.Name, Aliases: slices.Compact(aliases), Internal: n.Internal, External: bool(n.External)})
		s.addresses(name, own.Ipv4Address)
	}
}

// linkNames returns the names that other services' links give to this one.
func (s *service) linkNames() (names []string) {
	for _, other := range sorted(s.r.project.Services) {
		for _, link := range other.Links {
			if target, alias, _ := strings.Cut(link, ":"); target == s.Name {
				names = append(names, cmp.Or(alias, target))
			}
		}
	}
	return names
}

// addresses adds the subnets of a network with static addresses, and the service's own address there.
func (s *service) addresses(network, own string) {
	static := false
	for name, other := range s.r.project.Services {
		if n := other.Networks[network]; n != nil && n.Ipv4Address != "" {
			if static = true; n.Ipv4Address == own && name < s.Name {
				s.at("networks").at(network).at("ipv4_address").refuse("%s is already given to service %s", own, name)
			}
		}
	}
	address, _ := netip.ParseAddr(own) // an invalid one is in no subnet
	inside := false
	for _, pool := range s.r.project.Networks[network].Ipam.Config {
		if subnet, err := netip.ParsePrefix(pool.Subnet); err == nil && subnet.Addr().Is4() && static {
			s.spec.Network.Subnets, inside = append(s.spec.Network.Subnets, subnet.Masked().String()), inside || subnet.Contains(address)
		} else if pool.Subnet != "" {
			s.r.at("networks", network, "ipam.config.subnet").item(pool.Subnet).remark("has no effect: no service has an ipv4_address in it")
		}
	}
	if inside {
		s.spec.Network.Addresses = append(s.spec.Network.Addresses, own)
	} else if own != "" {
		s.at("networks").at(network).at("ipv4_address").refuse("%s is in no subnet that the file gives to this network", own)
	}
}

func (s *service) ports() {
	if len(s.Ports) > 0 && (s.NetworkMode == "host" || s.NetworkMode == "none") {
		s.at("ports").remark("has no effect with network_mode: %s", s.NetworkMode)
		return
	}
	for _, p := range s.Ports {
		k, protocol := s.at("ports").item(strconv.Itoa(int(p.Target))), strings.ToLower(p.Protocol)
		first, _, isRange := strings.Cut(cmp.Or(p.Published, "0"), "-")
		public, err := strconv.ParseUint(first, 10, 16)
		switch {
		case err != nil, p.Target == 0, p.Target > math.MaxUint16:
			k.refuse("invalid port %s:%d: want numbers from 1 to 65535", p.Published, p.Target)
		case protocol != "tcp" && protocol != "udp":
			k.refuse("the protocol %s is not supported; want tcp or udp", p.Protocol)
		case public == 0:
			k.remark("port %d is open only within the application, because Unum picks no random port; write PUBLIC:%[1]d to publish it", p.Target)
		default:
			if isRange {
				k.remark("only port %d of the range is used, and it reaches all replicas", public)
			}
			s.publish(k.item(first), &api.ServicePort{Public: uint32(public), Target: p.Target, Udp: protocol == "udp", Address: p.HostIP})
		}
	}
}

func binding(p *api.ServicePort) servicestate.Binding {
	return servicestate.Port{Public: uint16(p.Public), UDP: p.Udp, Address: p.Address}.Binding()
}

func (s *service) publish(k key, p *api.ServicePort) {
	same := func(o *api.ServicePort) bool { return binding(o).Overlaps(binding(p)) }
	if other := s.earlier(func(o *api.ServiceSpec) bool { return slices.ContainsFunc(o.Ports, same) }); other != "" {
		k.refuse("port %d is already given to service %s", p.Public, other)
	}
	// Files list a port twice to get both IPv4 and IPv6.
	covers := func(a, b *api.ServicePort) bool { return a.Target == b.Target && binding(a).Covers(binding(b)) }
	if !slices.ContainsFunc(s.spec.Ports, func(o *api.ServicePort) bool { return covers(o, p) }) {
		s.spec.Ports = append(slices.DeleteFunc(s.spec.Ports, func(o *api.ServicePort) bool { return covers(p, o) }), p)
	}
}
