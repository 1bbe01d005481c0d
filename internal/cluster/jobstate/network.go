package jobstate

import "time"

// NetworkMode says how a job's own network namespace is connected. The numbers are on disk.
type NetworkMode uint8

// The modes.
const (
	PrivateNetwork NetworkMode = 1 // it connects out through its node, and only the daemon connects to it
	LANNetwork     NetworkMode = 2 // it has an address on the nodes' network
	SharedNetwork  NetworkMode = 3 // it is in the namespace of another service's replica, and ends with that
)

// Network is a job's own network. A request has only Mode and, if an administrator names it, a LAN Address. The
// job's node fills in the rest. Records share a Network, so it is never changed in place.
type Network struct {
	Mode    NetworkMode `cbor:"1,keyasint"`
	Address string      `cbor:"2,keyasint,omitempty"` // IPv4
	MAC     []byte      `cbor:"3,keyasint,omitempty"` // on the LAN; a migration keeps it
	Claim   uint64      `cbor:"4,keyasint,omitempty"` // revision of the LAN address's claim
	Member  *Member     `cbor:"5,keyasint,omitempty"` // set in the request for an application's private network

	// These are set in the request for a SharedNetwork.
	Provider string        `cbor:"6,keyasint,omitempty"` // a service of the same owner
	Grace    time.Duration `cbor:"7,keyasint,omitempty"` // how long the job gets to exit once the provider's replica has ended
}

// Member is the place of a replica in its application's networks.
type Member struct {
	Address    string   `cbor:"1,keyasint,omitempty"` // of its service, as peers see it
	Internal   bool     `cbor:"2,keyasint,omitempty"` // it reaches only its peers
	DNS        []string `cbor:"3,keyasint,omitempty"` // name servers instead of the node's
	Search     []string `cbor:"4,keyasint,omitempty"` // for resolv.conf
	Options    []string `cbor:"5,keyasint,omitempty"` // likewise
	ExtraHosts []string `cbor:"6,keyasint,omitempty"` // NAME=ADDRESS
	Subnets    []string `cbor:"7,keyasint,omitempty"` // in which it or its peers have static addresses
	Static     []string `cbor:"8,keyasint,omitempty"` // its own
}

// OnLAN reports whether n, which may be nil, has an address on the nodes' network.
func (n *Network) OnLAN() bool { return n != nil && n.Mode == LANNetwork }

// Shared reports whether n, which may be nil, belongs to another job.
func (n *Network) Shared() bool { return n != nil && n.Mode == SharedNetwork }

// LANAddress returns that address, or "".
func (n *Network) LANAddress() string {
	if !n.OnLAN() {
		return ""
	}
	return n.Address
}
