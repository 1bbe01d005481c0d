package names

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/endpoints"
)

const domain = "unum"

type node struct {
	id             ids.Node
	hostname       string
	addr           netip.Addr
	ipv4           netip.Addr // of this node if addr is IPv6, which private networks lack
	alive, drained bool
	proxies        bool                // it opens the services' ports
	blocked        map[string][]string // but not those of these services
}

// A zone is all names at one moment. It never changes.
type zone struct {
	entries map[string]entry // by first label, for DNS
	local   map[string]entry // the same as hosts, for the members of applications
	hosts   []string         // the lines for this node's hosts file
}

type entry struct {
	targets []target // none if the nodes are down
	ports   []uint16
}

// A target is an address, and a label that stands for it alone.
type target struct {
	label string
	addr  netip.Addr
}

// newZone gives each name to the first that claims it: node IDs, then host names, then services.
func newZone(self ids.Node, nodes []node, services []endpoints.Service) *zone {
	z := &zone{entries: make(map[string]entry, len(nodes)), local: make(map[string]entry, len(nodes))}
	dualStack := where(nodes, func(n node) bool { return n.ipv4.IsValid() })
	add := func(label string, e entry, local []target) {
		if _, taken := z.entries[label]; taken || !validLabel(label) {
			return
		}
		for _, n := range dualStack {
			if slices.Contains(local, target{n.id.String(), n.addr}) {
				local = append([]target{{n.id.String(), n.ipv4}}, local...)
			}
		}
		z.local[label] = entry{local, e.ports}
		if z.entries[label] = e; len(services) > 0 {
			for _, t := range local {
				z.hosts = append(z.hosts, t.addr.String()+" "+label+"."+domain)
			}
		}
	}
	live := where(nodes, func(n node) bool { return n.alive })
	addNode := func(label string, n node) {
		own, e := targets([]node{n}), entry{}
		if n.alive {
			e.targets = own
		}
		add(label, e, own)
	}
	for _, n := range nodes {
		addNode(n.id.String(), n)
	}
	for _, n := range nodes {
		short, _, _ := strings.Cut(strings.ToLower(n.hostname), ".")
		addNode(short, n)
	}
	for _, s := range services {
		public, local := serviceTargets(self, live, &s)
		e := entry{targets: public}
		for _, b := range s.Ports {
			if !b.UDP && (b.Wildcard() || b.Addr == s.Address) {
				e.ports = append(e.ports, b.Port)
			}
		}
		add(strings.ToLower(s.Name), e, local)
	}
	return z
}

// serviceTargets returns where a service's name leads for other machines, and for this node. Its own proxy serves
// this node best, because it cannot be lost separately.
func serviceTargets(self ids.Node, live []node, s *endpoints.Service) (public, local []target) {
	if s.LAN.IsValid() && len(s.Ports) == 0 {
		public = []target{{strings.ToLower(s.Name), s.LAN}}
		return public, public
	}
	serving := where(live, func(n node) bool {
		if len(s.Ports) == 0 {
			return slices.ContainsFunc(s.Replicas, func(r endpoints.Replica) bool { return r.Node == n.id && !r.Retiring })
		}
		return n.proxies && n.blocked[s.Name] == nil
	})
	if public = targets(where(serving, func(n node) bool { return !n.drained })); public == nil {
		public = targets(serving)
	}
	if s.Address.IsValid() {
		public = []target{{strings.ToLower(s.Name), s.Address}}
	}
	if local = targets(where(serving, func(n node) bool { return n.id == self })); local == nil {
		local = public
	}
	return public, local
}

func where(nodes []node, ok func(node) bool) []node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n node) bool { return !ok(n) })
}

func targets(nodes []node) (out []target) {
	for _, n := range nodes {
		out = append(out, target{n.id.String(), n.addr})
	}
	return out
}

// maxLabel is the limit of DNS on the bytes of a label.
const maxLabel = 63

// validLabel also keeps anything but a name out of the hosts file.
func validLabel(s string) bool {
	return s != "" && len(s) <= maxLabel && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-") == ""
}
