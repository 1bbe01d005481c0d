package engine

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/network"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// attachments returns a container's networks, with Docker's names for the node's network and for none.
func (c *replica) attachments() []servicestate.Attachment {
	switch v := c.version; {
	case v.App.NetworkOf != "":
		return nil
	case v.HostNetwork:
		return []servicestate.Attachment{{Name: network.NetworkHost}}
	case len(v.App.Networks) == 0:
		return []servicestate.Attachment{{Name: network.NetworkNone}}
	default:
		return v.App.Networks
	}
}

// setProviders resolves network_mode: service. Proxies take such a container's address from its provider.
func setProviders(all []*replica) {
	for _, c := range all {
		if name := c.version.App.NetworkOf; name != "" {
			if i := slices.IndexFunc(all, func(p *replica) bool { return p.service.Name == name && p.service.Owner == c.service.Owner }); i >= 0 {
				c.provider = all[i].id
			}
		}
	}
}

func (c *replica) networkMode() string {
	if name := c.version.App.NetworkOf; name != "" {
		return "container:" + cmp.Or(c.provider, name)
	}
	return c.attachments()[0].Name
}

func (c *replica) networkID(name string) string { return makeID("network", c.service.Owner, name) }

func (c *replica) inNetwork(nameOrID string) bool {
	return slices.ContainsFunc(c.attachments(), func(a servicestate.Attachment) bool {
		return a.Name == nameOrID || len(nameOrID) >= shortID && strings.HasPrefix(c.networkID(a.Name), nameOrID)
	})
}

// endpoints gives the service's address in each network. Peers reach a replica only there, on whichever node it runs.
func (c *replica) endpoints() map[string]*network.EndpointSettings {
	all := map[string]*network.EndpointSettings{}
	for _, a := range c.attachments() {
		e := &network.EndpointSettings{NetworkID: c.networkID(a.Name), Aliases: a.Aliases, DNSNames: a.Aliases}
		if address, err := netip.ParseAddr(c.version.Network.Address); err == nil && c.running() && len(c.version.App.Networks) > 0 {
			e.EndpointID, e.IPAddress, e.IPPrefixLen = makeID("endpoint", c.id, a.Name), address, jobnet.ServiceSubnet.Bits()
		}
		all[a.Name] = e
	}
	return all
}

// networks returns those of the tenant's containers, by name.
func (t *tenant) networks() []*network.Inspect {
	all := map[string]*network.Inspect{}
	for _, c := range t.containers() {
		endpoints := c.endpoints()
		for _, a := range c.attachments() {
			if all[a.Name] == nil {
				all[a.Name] = c.newNetwork(a.Name)
			}
			n, app := all[a.Name], c.version.App.Name
			n.Internal = n.Internal || a.Internal
			if key, own := strings.CutPrefix(a.Name, app+"_"); own {
				n.Labels[composeLabel+"project"], n.Labels[composeLabel+"network"] = app, key
			}
			if e := endpoints[a.Name]; c.running() {
				n.Containers[c.id] = network.EndpointResource{Name: c.name, EndpointID: e.EndpointID, IPv4Address: netip.PrefixFrom(e.IPAddress, e.IPPrefixLen)}
			}
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *network.Inspect) int { return strings.Compare(a.Name, b.Name) })
}

func (c *replica) newNetwork(name string) *network.Inspect {
	n := network.Network{Name: name, ID: c.networkID(name), Scope: "local", Driver: "null", EnableIPv4: true,
		IPAM: network.IPAM{Driver: "default", Config: []network.IPAMConfig{}}, Options: map[string]string{}, Labels: map[string]string{}}
	if c.version.HostNetwork {
		n.Driver = "host"
	} else if len(c.version.App.Networks) > 0 {
		n.Driver, n.IPAM.Config = "bridge", []network.IPAMConfig{{Subnet: jobnet.ServiceSubnet}}
	}
	return &network.Inspect{Network: n, Containers: map[string]network.EndpointResource{}}
}

func (s *socket) listNetworks(c *call) error {
	filters, err := parseFilters(c.query.Get("filters"))
	if err != nil {
		return err
	}
	names, err := compilePatterns(filters["name"])
	if err != nil {
		return err
	}
	matches, err := criteria[*network.Inspect]{
		"id":     func(n *network.Inspect, v string) bool { return strings.HasPrefix(n.ID, v) },
		"name":   func(n *network.Inspect, v string) bool { return names[v].MatchString(n.Name) },
		"label":  func(n *network.Inspect, v string) bool { return hasLabel(n.Labels, v) },
		"driver": func(n *network.Inspect, v string) bool { return n.Driver == v },
		"scope":  func(n *network.Inspect, v string) bool { return n.Scope == v },
		"type": func(n *network.Inspect, v string) bool {
			return v == "custom" && n.Driver == "bridge" || v == "builtin" && n.Driver != "bridge"
		},
	}.matcher(filters)
	if err != nil {
		return err
	}
	return sendList(c, keep(s.tenant.networks(), matches), func(n *network.Inspect) network.Summary { return network.Summary{Network: n.Network} })
}

func (s *socket) inspectNetwork(c *call) error {
	all := s.tenant.networks()
	found := keep(all, func(n *network.Inspect) bool { return n.Name == c.subject })
	if len(found) == 0 {
		found = keep(all, func(n *network.Inspect) bool { return strings.HasPrefix(n.ID, c.subject) })
	}
	switch len(found) {
	case 0:
		return errs.E(errs.NotFound, "", "", "network %.200s not found", c.subject)
	case 1:
		return c.send(found[0])
	}
	return invalid("%d networks match %.100q; use a full ID", len(found), c.subject)
}
