package clones

import (
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/lineage"
	"github.com/unum-os/unum/internal/member/health"
)

// findings lists the current members about which the record says something unusual, each list in order.
type findings struct {
	refusing  []ids.Node // they refuse this node
	outdated  []ids.Node // only their copies are in touch
	differing []ids.Node // they report two histories
}

func (g *Guard) findings() (f findings) {
	unusual := map[ids.Node]lineage.Peer{}
	g.mu.Lock()
	for id, p := range g.record.Peers {
		if p != (lineage.Peer{Key: p.Key, Mark: p.Mark}) {
			unusual[id] = p
		}
	}
	g.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(unusual)) {
		p := unusual[id]
		if !g.isMember(id, p) {
			continue
		}
		if p.Lacked != (lineage.Mark{}) {
			f.refusing = append(f.refusing, id)
		}
		if p.Outdated {
			f.outdated = append(f.outdated, id)
		}
		if p.Differs {
			f.differing = append(f.differing, id)
		}
	}
	return f
}

// Dispute returns an error of class Stale while some member may have another history than this node. The node must then
// destroy no data. A clone beside its running original is no such case.
func (g *Guard) Dispute() error {
	f := g.findings()
	all := slices.Concat(f.refusing, f.outdated, f.differing)
	if len(all) == 0 {
		return nil
	}
	return errs.E(errs.Stale, "", "", "%s may have another history than this node, so this node may have the only copy of some changes", g.cfg.Catalog.Name(all[0])).
		WithRemedy("see unum status")
}

// ReportHealth reports refused copies, and the two histories that other nodes have found.
func (g *Guard) ReportHealth(r health.Report) {
	f, self := g.findings(), g.cfg.File.Node
	g.mu.Lock()
	outlasted, copies, ownCopies := g.record.Outlasted(g.voters), maps.Clone(g.copies), maps.Clone(g.ownCopies)
	relaying := slices.Sorted(maps.Keys(g.relaying))
	g.mu.Unlock()

	if len(f.differing) == 0 { // a peer that is not connected could not have withdrawn its report
		f.differing = slices.DeleteFunc(relaying, func(id ids.Node) bool { return !g.cfg.Connected(id) })
	}
	if len(f.refusing) > 0 {
		r.Add(health.OldCopy, self.String(), "this machine is a clone or an old copy of %v, and is refused by %s", self, g.names(f.refusing))
	}
	switch {
	case outlasted:
		r.Add(health.ReplicasDiffer, "cluster", "most voters run from old copies of their disks (%s), and may lack changes that %s has", g.names(f.outdated), r.Node())
	case len(f.differing) > 0:
		r.Add(health.ReplicasDiffer, "cluster", "the members have different histories; unum status on %s has the details", g.names(f.differing))
	}
	for _, id := range f.outdated {
		remedy := "start or reconnect the original. Only if it is lost for good, follow unum status on the copy, and run sudo unum remove " + id.String()
		if outlasted || len(f.differing) > 0 { // the refused machine may be the one that the other nodes work with
			remedy = "remove no node before you have chosen a history: see the condition replicas-differ"
		}
		r.AddWithRemedy(health.CopyRefused, id.String(), remedy,
			"only a clone or an old copy of %s has been in touch, and is refused; until that is resolved, %s frees no space", g.cfg.Catalog.Name(id), r.Node())
	}
	for id, s := range copies {
		if m, _ := g.cfg.Catalog.Lookup(id); s.recentHost() != "" && m.State.Belongs() && !slices.Contains(f.outdated, id) {
			r.Add(health.CopyRefused, id.String(), "the machine at %s is a clone or an old copy of %s, and is refused", s.host, g.cfg.Catalog.Name(id))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(ownCopies)) {
		if g.cfg.Connected(id) { // otherwise the peer could not have withdrawn its report
			r.Add(health.CopyRefused, self.String(), "the machine at %s is a clone or an old copy of %s, and is refused", ownCopies[id], r.Node())
			break
		}
	}
}

// namesShown is how many members a condition names.
const namesShown = 5

func (g *Guard) names(members []ids.Node) string {
	var names []string
	for _, id := range members[:min(len(members), namesShown)] {
		names = append(names, g.cfg.Catalog.Name(id))
	}
	if len(members) > namesShown {
		names = append(names, "others")
	}
	return strings.Join(names, ", ")
}
