package clones

import (
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/lineage"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
)

// findings lists the current members about which the record says something unusual, each list in order.
type findings struct {
	refusing  []ids.Node // they refuse this node
	outdated  []ids.Node // only their copies are in touch
	differing []ids.Node // they report two histories
	// metRefusing says that the record has a mark of some refusing member. A record that was deleted and begun again has none.
	metRefusing bool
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
			f.metRefusing = f.metRefusing || p.Mark != lineage.Mark{}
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

// excluded reports whether members refuse this node, and the other voters are no majority. Fewer refusals do not show
// that this node is the copy, because the refusing members may have followed one.
func (f findings) excluded(voters []ids.Node) bool {
	others := slices.DeleteFunc(slices.Clone(voters), func(v ids.Node) bool { return slices.Contains(f.refusing, v) })
	return len(f.refusing) > 0 && 2*len(others) <= len(voters)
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
	excluded := f.excluded(g.voters)
	relaying := slices.Sorted(maps.Keys(g.relaying))
	g.mu.Unlock()

	if len(f.differing) == 0 { // a peer that is not connected could not have withdrawn its report
		f.differing = slices.DeleteFunc(relaying, func(id ids.Node) bool { return !g.cfg.Connected(id) })
	}
	lostFile := ""
	if !f.metRefusing {
		lostFile = ". If this machine is the original, its file " + g.cfg.Dir.Join(datadir.FileLineage) +
			" may have been deleted: see \"The original is refused\" in the guide"
	}
	if excluded {
		r.Add(health.OldCopy, self.String(), "this machine is a clone or an old copy of %v, and is refused by %s%s", self, g.names(f.refusing), lostFile)
	}
	switch {
	case outlasted:
		r.Add(health.ReplicasDiffer, "cluster", "most voters run from old copies of their disks (%s), and may lack changes that %s has", g.names(f.outdated), r.Node())
	case len(f.refusing) > 0 && !excluded:
		r.AddWithRemedy(health.ReplicasDiffer, "cluster", "do not repair this machine yet. Start all voters: if they refuse it too, it reports old-copy. "+
			"Otherwise keep one history, as the recovery guide describes under \"Replicas differ\"",
			"this machine is refused by %s, but not by most voters: either it is an old copy of %v, or the refusing nodes have followed a copy%s",
			g.names(f.refusing), self, lostFile)
	case len(f.differing) > 0:
		r.Add(health.ReplicasDiffer, "cluster", "the members have different histories; unum status on %s has the details", g.names(f.differing))
	}
	for _, id := range f.outdated {
		remedy := "start or reconnect the original. Only if it is lost for good, follow unum status on the copy, and run sudo unum remove " + id.ExactName()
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
