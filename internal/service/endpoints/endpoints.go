// Package endpoints derives from the cluster state where the replicas of each service run, for the health checks,
// the proxy and the names.
//
// A Table never changes. It may lag behind the cluster, so only a replica's own node decides whether the replica
// gets a connection.
package endpoints

import (
	"cmp"
	"maps"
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
	Stopped  bool                   // no replica is wanted
	Ports    []servicestate.Binding // the public ports of the current version, then those that only older replicas have
	Hosts    []string               // likewise
	Address  netip.Addr             // floating; zero: none
	LAN      netip.Addr             // of a virtual machine; zero: none
	Replicas []Replica              // those that run

	Member  Member             // of the current version
	Members map[ids.Job]Member // of all replicas, also those that are starting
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
	VM       bool
	Retiring bool
	Ports    []servicestate.Port
	Hosts    []servicestate.Host
	AnyPort  bool   // it need not listen on its first port, only on one of them
	Health   string // see servicestate.Version

	Shared bool // other services run in its network, so a closed port says nothing about its health

	HideClients bool // TCP connections come from a local address; see servicestate.Service.SeesClients
}

// Entrance is how a client addresses a service. One field is set.
type Entrance struct {
	Public servicestate.Binding
	Host   string
	Peer   uint16 // any port of the replicas, from a private network
}

// Target returns the replica's port behind an entrance, or 0 if it takes no new connections there.
func (r *Replica) Target(e Entrance) uint16 {
	if r.Retiring {
		return 0
	}
	for _, p := range r.Ports {
		if p.Public == e.Public.Port && p.Binding().Overlaps(e.Public) {
			return p.Target
		}
	}
	for _, h := range r.Hosts {
		if h.Name == e.Host {
			return h.Port
		}
	}
	return e.Peer
}

// Table lists all services.
type Table struct {
	Services []Service
	ByName   map[string]*Service
	ByPort   map[servicestate.Binding]*Service // no two keys overlap
	ByHost   map[string]*Service
	ByJob    map[ids.Job]*Replica

	bindings map[uint16][]servicestate.Binding // the keys of ByPort
	members  map[ids.Job]Member
	networks map[network][]Peer
}

// Holders returns the services whose public ports overlap b.
func (t *Table) Holders(b servicestate.Binding) (all []*Service) {
	for _, held := range t.bindings[b.Port] {
		if held.Overlaps(b) {
			all = append(all, t.ByPort[held])
		}
	}
	return all
}

func (t *Table) add(s *Service) {
	t.ByName[s.Name] = s
	for _, b := range s.Ports {
		if t.Holders(b) == nil {
			t.ByPort[b], t.bindings[b.Port] = s, append(t.bindings[b.Port], b)
		}
	}
	for _, host := range s.Hosts {
		t.ByHost[host] = cmp.Or(t.ByHost[host], s)
	}
	for i := range s.Replicas {
		t.ByJob[s.Replicas[i].Job] = &s.Replicas[i]
	}
	for _, in := range s.Member.Networks {
		key := network{s.Owner, in.Name}
		t.networks[key] = append(t.networks[key], Peer{s, in})
	}
	maps.Copy(t.members, s.Members)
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
	t := &Table{Services: slices.Clone(services), ByName: map[string]*Service{}, ByPort: map[servicestate.Binding]*Service{},
		ByHost: map[string]*Service{}, ByJob: map[ids.Job]*Replica{},
		bindings: map[uint16][]servicestate.Binding{}, members: map[ids.Job]Member{}, networks: map[network][]Peer{}}
	var ranked []*Service
	for i := range t.Services {
		ranked = append(ranked, &t.Services[i])
	}
	slices.SortStableFunc(ranked, func(a, b *Service) int { return cmp.Compare(a.Owner, b.Owner) })
	for _, s := range ranked {
		t.add(s)
	}
	c.table.Store(t)
	c.changed.Notify()
}
