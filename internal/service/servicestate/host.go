package servicestate

import (
	"fmt"
	"slices"
)

// The ports that every node opens while any service has a host.
const (
	HTTPPort  = 80  // redirects, and answers ACME challenges
	HTTPSPort = 443 // forwards to the replicas
)

// Host routes the HTTPS requests for a name to a port of the replicas.
type Host struct {
	Name    string `cbor:"1,keyasint"` // canonical; see package hostname
	Port    uint16 `cbor:"2,keyasint"`
	Default bool   `cbor:"3,keyasint,omitempty"` // the user gave no port, so each update chooses it again
}

// String returns the form that --host takes.
func (h Host) String() string {
	if h.Default {
		return h.Name
	}
	return fmt.Sprintf("%s:%d", h.Name, h.Port)
}

// HasHost reports whether the version has a host of that name.
func (v *Version) HasHost(name string) bool {
	return slices.ContainsFunc(v.Hosts, func(h Host) bool { return h.Name == name })
}

// FirstPort returns the replicas' TCP port for the health check and $PORT, or 0.
func (v *Version) FirstPort() uint16 {
	for _, p := range v.Ports {
		if !p.UDP {
			return p.Target
		}
	}
	if len(v.Hosts) > 0 {
		return v.Hosts[0].Port
	}
	return 0
}

// Listens reports whether the nodes forward anything to the replicas.
func (v *Version) Listens() bool { return len(v.Ports)+len(v.Hosts) > 0 }

// hostHolds returns what the version's hosts add to state.Object.Holds.
func (v *Version) hostHolds() (holds []string) {
	for _, h := range v.Hosts {
		if holds = append(holds, "host "+h.Name); v.HostNetwork {
			holds = append(holds, fmt.Sprint("port ", h.Port))
		}
	}
	return holds
}
