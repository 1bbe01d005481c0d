package reliability

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// year is the unit of time of all rates.
	year = 8766 * time.Hour
	// maxSpares bounds the spare nodes that are counted, and so the work. More change no printed figure.
	maxSpares = 16
)

func years(d time.Duration) float64 { return float64(d) / float64(year) }

// Model assesses the volumes of one cluster. It is not safe for concurrent use.
type Model struct {
	tree
	cluster Cluster
	rates   Rates
	nodes   []node
	index   map[ids.Node]int
	spreads map[Layout]*spread
	results map[string]Result // most volumes have the same layout and voters
}

// node is a Node with its load.
type node struct {
	Node
	stored  float64 // bytes of pieces
	content float64 // bytes of their blocks: rebuilding a shard reads a whole block
}

// spread says where the blocks of a layout are.
type spread struct {
	sets  []holderSet
	share []float64 // by node: the fraction of blocks of which it has a piece
}

// holderSet is the nodes that hold a share of all blocks.
type holderSet struct {
	nodes []ids.Node
	share float64
}

// New returns the model of a cluster in its present state.
func New(c Cluster, r Rates) *Model {
	m := &Model{cluster: c, rates: r, index: map[ids.Node]int{}, spreads: map[Layout]*spread{}, results: map[string]Result{}}
	mostDisks := 1
	for _, n := range c.Nodes {
		mostDisks = max(mostDisks, n.Disks)
	}
	domains := map[string]int{}
	for i, n := range c.Nodes {
		d, known := domains[n.Domain]
		if !known || n.Domain == "" {
			d, m.members = len(m.members), append(m.members, nil)
			domains[n.Domain] = d
		}
		n.Disks = cmp.Or(n.Disks, mostDisks)
		m.index[n.ID], m.nodes = i, append(m.nodes, node{Node: n})
		m.domainOf, m.members[d] = append(m.domainOf, d), append(m.members[d], i)
	}
	for _, v := range c.Volumes {
		for _, p := range v.Parts {
			for i, share := range m.spread(p.Layout).share {
				m.nodes[i].content += share * float64(p.Bytes)
				m.nodes[i].stored += share * float64(p.Bytes) / float64(p.Layout.Data)
			}
		}
	}
	return m
}

// Repaired returns the model of the cluster once all nodes are up and have all their pieces.
func (m *Model) Repaired() *Model {
	c := m.cluster
	c.Nodes = slices.Clone(c.Nodes)
	for i := range c.Nodes {
		n := &c.Nodes[i]
		n.Down, n.Behind, n.Lost = false, false, false
	}
	return New(c, m.rates)
}

// WhatIf returns the model of the cluster once the volumes with these indexes have another layout, and whether
// they would fit on the disks.
func (m *Model) WhatIf(l Layout, volumes []int) (next *Model, fits bool) {
	c := m.cluster
	c.Volumes = slices.Clone(c.Volumes)
	for _, v := range volumes {
		all := Part{Layout: l}
		for _, p := range c.Volumes[v].Parts {
			all.Bytes += p.Bytes
		}
		c.Volumes[v].Parts = []Part{all}
	}
	next, fits = New(c, m.rates), true
	for i, n := range m.nodes {
		free := float64(n.Free) + n.stored - next.nodes[i].stored
		next.nodes[i].Free, fits = uint64(max(free, 0)), fits && free > -1 // not 0, because of rounding
	}
	return next, fits
}

func (m *Model) spread(l Layout) *spread {
	if s := m.spreads[l]; s != nil {
		return s
	}
	s := &spread{share: make([]float64, len(m.nodes))}
	var groups [][]ids.Node
	for _, g := range m.cluster.Holders(l) {
		groups = append(groups, slices.Sorted(slices.Values(g)))
	}
	if groups == nil {
		groups = [][]ids.Node{nil} // nobody is known to hold anything
	}
	slices.SortFunc(groups, slices.Compare)
	share := 1 / float64(len(groups))
	for g, holders := range groups {
		if g == 0 || !slices.Equal(holders, groups[g-1]) {
			s.sets = append(s.sets, holderSet{nodes: holders})
		}
		s.sets[len(s.sets)-1].share += share
		for _, id := range holders {
			if i, known := m.index[id]; known {
				s.share[i] += share
			}
		}
	}
	m.spreads[l] = s
	return s
}

// liveStores returns the storage nodes that are up.
func (m *Model) liveStores() (live []int) {
	for i, n := range m.nodes {
		if n.Stores && !n.Down {
			live = append(live, i)
		}
	}
	return live
}

// spares returns how many nodes can be lost in turn, and their pieces rebuilt on the others.
func (m *Model) spares(l Layout) int {
	live := m.liveStores()
	slices.SortStableFunc(live, func(a, b int) int { return cmp.Compare(m.nodes[b].stored, m.nodes[a].stored) })
	receivers := [][]int{live}
	if domains := m.newGate(live, 0, 0).domains; len(domains) <= l.Width { // pieces stay in their domain
		receivers = append(receivers, domains...)
	}
	n := 0
	for n < min(len(live)-l.Width, maxSpares) && !slices.ContainsFunc(receivers, func(nodes []int) bool { return !m.absorbs(nodes, n+1) }) {
		n++
	}
	return n
}

// absorbs reports whether the nodes have room for the pieces of the first lost of them, in proportion to their own.
func (m *Model) absorbs(nodes []int, lost int) bool {
	var gone, kept float64
	for k, i := range nodes {
		if k < lost {
			gone += m.nodes[i].stored
		} else {
			kept += m.nodes[i].stored
		}
	}
	return lost >= len(nodes) || !slices.ContainsFunc(nodes, func(i int) bool {
		return float64(m.nodes[i].Free)*kept < gone*m.nodes[i].stored
	})
}

// rebuild returns the years that it takes to rebuild a node's pieces.
func (m *Model) rebuild(n node) float64 { return n.content / m.rates.RepairSpeed / year.Seconds() }

// newBranch returns a branch with its basic events: for holders or for voters, with or without outages, and with or
// without a spare node.
func (m *Model) newBranch(holders, outages, spare bool) *branch {
	r, b := m.rates, &branch{}
	detect := years(m.cluster.Detection)
	replace := max(years(r.ReplaceTime), detect)
	wait := replace
	if spare {
		wait = detect
	}
	if !outages {
		r.NodeOutage, r.DomainOutage = 0, 0
	}
	longest, ofDomain := 0.0, make([]float64, len(m.members))
	for i, n := range m.nodes {
		loss, outage := r.NodeLoss+r.DiskLoss, r.NodeOutage // a node does not survive its first disk
		if !m.shared(i) {
			loss, outage = loss+r.DomainLoss, outage+r.DomainOutage
		}
		rest, rebuild := failure(outage, years(r.OutageTime)), 0.0
		if holders {
			rebuild = m.rebuild(n)
			diskWait := replace
			if n.LargestDisk > 0 && n.Free >= n.LargestDisk { // its other disks have room
				diskWait = detect
			}
			rest = rest.or(failure(float64(n.Disks-1)*r.DiskLoss, diskWait+rebuild))
		}
		b.node = append(b.node, rest.or(failure(loss, wait+rebuild)))
		b.slowNode = append(b.slowNode, rest.or(failure(loss, replace+rebuild)))
		longest = max(longest, rebuild)
		ofDomain[m.domainOf[i]] += rebuild
	}
	b.domain = failure(r.DomainLoss, replace+slices.Max(append(ofDomain, 0))).or(failure(r.DomainOutage, years(r.OutageTime)))
	if b.repair = "No spare node can take over, so repairing a lost node takes"; spare {
		b.repair = "A spare node takes over from a lost one in"
	}
	b.repair = fmt.Sprintf("%s about %s.", b.repair, roughly(wait+longest))
	return b
}

// damage is branch.damage for a layout. It assumes that any damage on a node hits the assessed volume.
func (m *Model) damage(l Layout) func(int, float64) event {
	held := m.spread(l).share
	return func(i int, share float64) event {
		n, scrub := m.nodes[i], years(m.cluster.ScrubPeriod)
		if m.cluster.ScrubSpeed > 0 {
			scrub = max(scrub, n.stored/m.cluster.ScrubSpeed/year.Seconds())
		}
		return failure(float64(n.Disks)*m.rates.BlockDamage*min(share/held[i], 1), scrub/2)
	}
}
