package app

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// omitHeld removes from a dry run what an orphan holds now, but will have released. A renamed service needs that.
func omitHeld(spec, orphan *api.ServiceSpec) {
	before := len(spec.Ports) + len(spec.Hosts)
	spec.Ports = slices.DeleteFunc(spec.Ports, func(p *api.ServicePort) bool {
		return slices.ContainsFunc(orphan.Ports, func(o *api.ServicePort) bool { return o.Public == p.Public && o.Udp == p.Udp })
	})
	spec.Hosts = slices.DeleteFunc(spec.Hosts, func(route string) bool {
		name, _, _ := strings.Cut(route, ":")
		return slices.ContainsFunc(orphan.Hosts, func(o string) bool { return strings.HasPrefix(o+":", name+":") })
	})
	if len(spec.Ports)+len(spec.Hosts) < before { // these need a port
		spec.Health, spec.Address = "", ""
	}
	if spec.Address == orphan.Address {
		spec.Address = ""
	}
	if n := spec.Network; n != nil {
		n.Addresses = slices.DeleteFunc(n.Addresses, func(a string) bool { return slices.Contains(orphan.Network.GetAddresses(), a) })
	}
}

// shareData reports whether two services write to the same volume or path, as a database and its renamed self do.
func shareData(a, b *api.ServiceSpec) bool {
	ours, _ := mounts.ParseAll(a.Mounts) // the daemon has accepted both
	theirs, _ := mounts.ParseAll(b.Mounts)
	for _, m := range ours {
		for _, o := range theirs {
			if mounts.Writes(m) && mounts.Writes(o) && m.Source != "" && m.Source == o.Source && m.Subpath == o.Subpath {
				return true
			}
		}
	}
	return false
}
