package catalog

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Known returns all members, including former ones.
func (cat *Catalog) Known() map[ids.Node]state.Member { return cat.now.Load().members }

// Name returns a member's ID for messages, followed by its host name if that differs.
func (cat *Catalog) Name(p ids.Node) string {
	if h := cat.Hostname(p); h != "" && h != p.String() {
		return p.String() + " (" + h + ")"
	}
	return p.String()
}

// Successor returns the last node that was admitted at m's address after m, or 0.
func (cat *Catalog) Successor(m state.Member) (last ids.Node) {
	if last = cat.indexed().last[m.Addr]; last > m.ID {
		return last
	}
	return 0
}

// memberList is the members as they were last decoded. The catalog is refreshed after every job, and they rarely change.
type memberList struct {
	sum  uint64
	list []state.Member
	byID map[ids.Node]state.Member
}

// readMembers returns the members in a view that does not change.
func (cat *Catalog) readMembers(v state.View) ([]state.Member, error) {
	sum, err := v.MembersSum()
	if was := cat.decoded.Load(); err == nil && was != nil && was.sum == sum {
		return was.list, nil
	}
	list, err := v.Members()
	if err == nil {
		cat.decoded.Store(&memberList{sum, list, cat.byID(list)})
	}
	return list, err
}

func (cat *Catalog) byID(list []state.Member) map[ids.Node]state.Member {
	if was := cat.decoded.Load(); was != nil && len(list) > 0 && len(list) == len(was.list) && &list[0] == &was.list[0] {
		return was.byID
	}
	m := make(map[ids.Node]state.Member, len(list))
	for _, x := range list {
		x.Hostname, x.Addr = printable.String(x.Hostname), printable.String(x.Addr) // any node says that itself, also one that is not trusted
		m[x.ID] = x
	}
	return m
}

// memberIndex is derived from one map of members.
type memberIndex struct {
	of      map[ids.Node]state.Member
	current []state.Member
	at      map[string][]ids.Node
	last    map[string]ids.Node // admitted at an address
	hosts   map[string]int      // how many current members have each host name, in lower case
}

func (cat *Catalog) indexed() *memberIndex {
	known := cat.Known()
	if x := cat.index.Load(); x != nil && reflect.ValueOf(x.of).UnsafePointer() == reflect.ValueOf(known).UnsafePointer() {
		return x
	}
	x := &memberIndex{of: known, at: map[string][]ids.Node{}, last: map[string]ids.Node{}, hosts: map[string]int{}}
	for _, id := range slices.Sorted(maps.Keys(known)) {
		m := known[id]
		if m.State > state.Joining && m.Role != state.RoleClient {
			x.last[m.Addr] = id
		}
		if m.State.Belongs() {
			x.hosts[strings.ToLower(m.Hostname)]++
			if x.current = append(x.current, m); m.Role != state.RoleClient { // its address may be on another network
				x.at[m.Addr] = append(x.at[m.Addr], id)
			}
		}
	}
	cat.index.Store(x)
	return x
}

// Members lists the current members in order of ID.
func (cat *Catalog) Members() []state.Member { return slices.Clone(cat.indexed().current) }

// At lists the current members that listen at an address, according to the cluster state.
func (cat *Catalog) At(addr string) []ids.Node { return cat.indexed().at[addr] }

// Hostname returns a member's host name.
func (cat *Catalog) Hostname(p ids.Node) string { return cat.Known()[p].Hostname }

// QueueName returns the name by which the queue, Slurm's commands and a job's variables address a node. That is its host
// name, unless another member has the same.
func (cat *Catalog) QueueName(p ids.Node) string {
	x := cat.indexed()
	if m := x.of[p]; m.Hostname != "" && (x.hosts[strings.ToLower(m.Hostname)] < 2 || !m.State.Belongs()) {
		return m.Hostname
	}
	if _, err := cat.ByName(p.String()); errs.Has(err, errs.Invalid) {
		return p.ExactName()
	}
	return p.String()
}

// ByName finds a member by ID, host name or short host name. It refuses a name that is one member's ID and another's host
// name, with class Invalid. The prefixes ids.IDPrefix and ids.HostPrefix choose one meaning.
func (cat *Catalog) ByName(name string) (ids.Node, error) {
	if name == "." || name == "local" {
		return cat.cfg.Self, nil
	}
	var byID ids.Node
	var found, short []ids.Node
	id, host := strings.TrimPrefix(name, ids.IDPrefix), strings.TrimPrefix(name, ids.HostPrefix)
	for _, m := range cat.indexed().current {
		if m.ID.String() == id {
			byID = m.ID
		}
		switch label, _, _ := strings.Cut(m.Hostname, "."); {
		case id != name || host == "":
		case strings.EqualFold(m.Hostname, host):
			found = append(found, m.ID)
		case strings.EqualFold(label, host):
			short = append(short, m.ID)
		}
	}
	hosts := slices.DeleteFunc(slices.Concat(found, short), func(n ids.Node) bool { return n == byID })
	if found == nil {
		found = short
	}
	switch {
	case byID != 0 && len(hosts) == 0:
		return byID, nil
	case byID != 0:
		return 0, errs.E(errs.Invalid, "find node", name, "that is both the ID of the machine %q and the host name of node %v", cat.Hostname(byID), hosts[0]).
			WithRemedy("write %s for the ID, or %s for the host name", ids.IDPrefix+name, ids.HostPrefix+name)
	case len(found) == 1:
		return found[0], nil
	case len(found) == 0:
		return 0, errs.E(errs.NotFound, "find node", name, "there is no such node").WithRemedy("unum nodes")
	}
	return 0, errs.E(errs.Invalid, "find node", name, "%d nodes have this host name", len(found)).WithRemedy("use the node's ID (unum nodes lists them)")
}

// StorageNodes lists the storage nodes, this one first. Until any is known, it lists those in node.json.
func (cat *Catalog) StorageNodes() []ids.Node {
	var out []ids.Node
	if cat.cfg.Role == state.RoleStore {
		out = append(out, cat.cfg.Self)
	}
	for _, m := range cat.indexed().current {
		if m.ID != cat.cfg.Self && m.Role == state.RoleStore {
			out = append(out, m.ID)
		}
	}
	if len(out) == 0 { // nobody is known yet but whom the joining named
		for name := range cat.cfg.File.Info().Peers {
			if p, err := ids.ParseNode(name); err == nil {
				out = append(out, p)
			}
		}
		slices.Sort(out)
	}
	return out
}

// IsWitness reports whether a node keeps only logs.
func (cat *Catalog) IsWitness(p ids.Node) bool {
	return cat.Known()[p].Role == state.RoleWitness || p == cat.cfg.Self && cat.cfg.Role == state.RoleWitness
}

// KeepsFiles reports whether a node stores file contents.
func (cat *Catalog) KeepsFiles(p ids.Node) bool {
	m, known := cat.Known()[p]
	return known && m.Keeps() || !known && !cat.IsWitness(p)
}

// Holders lists the nodes that may have blocks: the storage nodes that are not compute-only.
func (cat *Catalog) Holders() []ids.Node {
	var out []ids.Node
	for _, m := range cat.Members() {
		if m.Keeps() {
			out = append(out, m.ID)
		}
	}
	return out
}

// Peers lists the other nodes that gossip, in order, including those that only node.json names so far.
func (cat *Catalog) Peers() (peers []ids.Node) {
	known := cat.Known()
	for name := range cat.cfg.File.Info().Peers {
		if p, err := ids.ParseNode(name); err == nil && known[p].ID == 0 {
			peers = append(peers, p)
		}
	}
	for _, m := range cat.Members() {
		if m.ID != cat.cfg.Self && m.Role != state.RoleClient {
			peers = append(peers, m.ID)
		}
	}
	slices.Sort(peers)
	return peers
}

// Lookup returns what is known of a node. While the catalog is empty, it relies on the storage nodes in
// node.json.
func (cat *Catalog) Lookup(p ids.Node) (state.Member, bool) {
	known := cat.Known()
	m, ok := known[p]
	if !ok && len(known) == 0 {
		if a, told := cat.cfg.File.Info().Peers[p.String()]; told {
			return state.Member{ID: p, Addr: a, Role: state.RoleStore, State: state.Active}, true
		}
	}
	return m, ok
}

// IsKnown reports whether Lookup finds a node.
func (cat *Catalog) IsKnown(p ids.Node) bool {
	_, ok := cat.Lookup(p)
	return ok
}
