package servicestate

import (
	"fmt"
	"net/netip"
	"slices"
)

// Port forwards a port of every node to a port of the replicas.
type Port struct {
	Public  uint16 `cbor:"1,keyasint"`
	Target  uint16 `cbor:"2,keyasint"`
	UDP     bool   `cbor:"3,keyasint,omitempty"`
	Address string `cbor:"4,keyasint,omitempty"` // the only one on which Public is open; empty: all
}

// Binding is what a port occupies on the nodes.
type Binding struct {
	Addr netip.Addr // zero: all; 0.0.0.0 and :: stand for all of one family
	Port uint16
	UDP  bool
}

// Binding returns the public side of p.
func (p Port) Binding() Binding {
	b := Binding{Port: p.Public, UDP: p.UDP}
	if p.Address != "" {
		b.Addr, _ = netip.ParseAddr(p.Address)
	}
	return b
}

// Wildcard reports whether b has more than one address.
func (b Binding) Wildcard() bool { return !b.Addr.IsValid() || b.Addr.IsUnspecified() }

// Covers reports whether b receives all that o would.
func (b Binding) Covers(o Binding) bool {
	return b.Port == o.Port && b.UDP == o.UDP &&
		(!b.Addr.IsValid() || b.Addr == o.Addr || b.Addr.IsUnspecified() && b.Addr.BitLen() == o.Addr.BitLen())
}

// Overlaps reports whether a node cannot open both.
func (b Binding) Overlaps(o Binding) bool { return b.Covers(o) || o.Covers(b) }

// String returns a form like 80 or 127.0.0.1:53/udp.
func (b Binding) String() string {
	text := fmt.Sprint(b.Port)
	if b.Addr.IsValid() {
		text = netip.AddrPortFrom(b.Addr, b.Port).String()
	}
	if b.UDP {
		text += "/udp"
	}
	return text
}

// bindings returns what the version occupies on the nodes.
func (v *Version) bindings() (all []Binding) {
	for _, p := range v.Ports {
		if all = append(all, p.Binding()); v.HostNetwork {
			all = append(all, Binding{Port: p.Target, UDP: p.UDP})
		}
	}
	for _, h := range v.Hosts {
		if v.HostNetwork {
			all = append(all, Binding{Port: h.Port})
		}
	}
	return all
}

// Reserves returns a port of another service's version that overlaps one of s. The cluster state compares only
// their texts, and so misses 127.0.0.1:80 beside 80.
func (s *Service) Reserves(other *Version) (Binding, bool) {
	wanted := other.bindings()
	for _, v := range s.Active() {
		for _, b := range v.bindings() {
			if i := slices.IndexFunc(wanted, b.Overlaps); i >= 0 {
				return wanted[i], true
			}
		}
	}
	return Binding{}, false
}

// maxPortHolds bounds the ports that the cluster state reserves for a service. Further ones are checked before the
// change, and package endpoints decides between services that raced for them.
const maxPortHolds = 128

// portHolds returns what the ports add to state.Object.Holds.
func (s *Service) portHolds() (holds []string) {
	add := func(b Binding) {
		if h := fmt.Sprint("port ", b); len(holds) < maxPortHolds && !slices.Contains(holds, h) {
			holds = append(holds, h)
		}
	}
	for _, v := range s.Active() {
		for _, p := range v.Ports {
			if add(p.Binding()); v.HostNetwork { // the proxy would otherwise reach another service, or itself
				add(Binding{Port: p.Target, UDP: p.UDP})
			}
		}
	}
	return holds
}
