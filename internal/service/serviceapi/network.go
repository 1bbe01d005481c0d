package serviceapi

import (
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func networkFromAPI(p *api.ServiceNetwork) (jobstate.Member, error) {
	set := func(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
	m := jobstate.Member{DNS: p.GetDns(), Search: p.GetDnsSearch(), Options: p.GetDnsOptions(),
		ExtraHosts: set(p.GetExtraHosts()), Subnets: set(p.GetSubnets()), Static: set(p.GetAddresses())}
	return m, jobnet.CheckMember(&m)
}

func networkToAPI(m *jobstate.Member) *api.ServiceNetwork {
	if networkText(m) == defaultNetwork {
		return nil
	}
	return &api.ServiceNetwork{Dns: m.DNS, DnsSearch: m.Search, DnsOptions: m.Options, ExtraHosts: m.ExtraHosts, Subnets: m.Subnets, Addresses: m.Static}
}

const defaultNetwork = "{}"

// networkText describes what the user has set.
func networkText(m *jobstate.Member) string {
	var parts []string
	keys := []string{"dns", "dns_search", "dns_opt", "extra_hosts", "subnets", "addresses"}
	for i, values := range [][]string{m.DNS, m.Search, m.Options, m.ExtraHosts, m.Subnets, m.Static} {
		if len(values) > 0 {
			parts = append(parts, fmt.Sprintf("%s %v", keys[i], values))
		}
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

// setNetwork chooses the network of a new version of s. A service of an application keeps its address for life,
// because programs such as nginx resolve a name only once.
func (sv *Server) setNetwork(s *servicestate.Service, v *servicestate.Version, l *proto.Launch, req *api.PutServiceRequest) error {
	if v.App.NetworkOf != "" {
		return sv.joinProvider(s, v, l, req)
	}
	if v.HostNetwork || v.App.Name == "" {
		if networkText(&v.Network) != defaultNetwork {
			return invalid("the settings %s need an application's private network", networkText(&v.Network))
		}
		if v.Listens() && !v.HostNetwork {
			l.Net = &jobstate.Network{Mode: jobstate.PrivateNetwork}
		}
		return nil
	}
	others, err := sv.siblings(s, req)
	if err != nil {
		return err
	}
	for _, other := range others.staying {
		for _, addr := range other.Current.Network.Static {
			if slices.Contains(v.Network.Static, addr) && shareNetwork(v, &other.Current) && !other.Removing {
				return invalid("the address %s is in use by service %s", addr, other.Name)
			}
		}
	}
	if v.Network.Address = s.Current.Network.Address; v.Network.Address == "" {
		v.Network.Address = jobnet.ServiceAddress(s.Name, others.addresses())
	}
	v.Network.Internal = !slices.ContainsFunc(v.App.Networks, func(a servicestate.Attachment) bool {
		_, internal := servicestate.Joined(v.App.Name, a.Name, others.staying)
		return !a.Internal && !internal
	})
	l.Net = &jobstate.Network{Mode: jobstate.PrivateNetwork, Member: new(v.Network)}
	return nil
}

// addresses returns the private addresses that are in use.
func (others siblings) addresses() map[string]bool {
	taken := map[string]bool{}
	for _, other := range others.staying {
		for _, v := range other.Versions() {
			taken[v.Network.Address] = true
		}
	}
	return taken
}

// networkRemarks names the external networks that nobody else is in. That is no error, since one application must be first.
func (others siblings) networkRemarks(req *api.PutServiceRequest) (remarks []string) {
	app := req.GetSpec().GetApp()
	for _, n := range app.GetNetworks() {
		if shared, _ := servicestate.Joined(app.Name, n.Name, others.staying); n.External && !shared {
			remarks = append(remarks, fmt.Sprintf("%s joins the external network %s, but no other application of this user is in it", req.Name, n.Name))
		}
	}
	return remarks
}

func shareNetwork(a, b *servicestate.Version) bool {
	return slices.ContainsFunc(a.App.Networks, func(x servicestate.Attachment) bool {
		return slices.ContainsFunc(b.App.Networks, func(y servicestate.Attachment) bool { return x.Name == y.Name })
	})
}
