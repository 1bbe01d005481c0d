// Package endpoints derives from the cluster state where the replicas of each service run, for the health checks,
// the proxy and the names.
//
// A Table never changes. It may lag behind the cluster, so only a replica's own node decides whether the replica
// gets a connection.
package endpoints

import (
	"cmp"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Service is what others need to reach a service.
type Service struct {
	Name     string
	Owner    uint32
	Stopped  bool       // no replica is wanted
	Ports    []uint16   // the public ports of the current version, then those that only older replicas have
	Address  netip.Addr // floating; zero: none
	LAN      netip.Addr // of a virtual machine; zero: none
	Replicas []Replica  // those that run
}

// Instance identifies one run of a replica.
type Instance struct {
	Job         ids.Job
	Incarnation ids.Incarnation
	Node        ids.Node
}

// Replica is a running job of a service.
type Replica struct {
	Instance
	Service  string
	Retiring bool
	Ports    []servicestate.Port
	Health   string // see servicestate.Version
}

// Target returns the replica's port for a public port, or 0 if it takes no new connections there.
func (r *Replica) Target(public uint16) uint16 {
	for _, p := range r.Ports {
		if p.Public == public && !r.Retiring {
			return p.Target
		}
	}
	return 0
}

// Table lists all services.
type Table struct {
	Services []Service
	ByPort   map[uint16]*Service
	ByJob    map[ids.Job]*Replica
}

// Current holds the latest Table. The zero value holds an empty one.
type Current struct {
	table   atomic.Pointer[Table]
	changed notify.Broadcast
}

// Table returns the latest table.
func (c *Current) Table() *Table { return cmp.Or(c.table.Load(), &empty) }

var empty Table

// Changed returns a channel that the next Set closes.
func (c *Current) Changed() <-chan struct{} { return c.changed.Wait() }

// Set replaces the table. Services that were created concurrently may claim the same port; all nodes then give it
// to the owner with the lowest UID, and among that owner's services to the first.
func (c *Current) Set(services ...Service) {
	t := &Table{Services: slices.Clone(services), ByPort: map[uint16]*Service{}, ByJob: map[ids.Job]*Replica{}}
	for i := range t.Services {
		s := &t.Services[i]
		for _, port := range s.Ports {
			if other := t.ByPort[port]; other == nil || s.Owner < other.Owner {
				t.ByPort[port] = s
			}
		}
		for j := range s.Replicas {
			t.ByJob[s.Replicas[j].Job] = &s.Replicas[j]
		}
	}
	c.table.Store(t)
	c.changed.Notify()
}
