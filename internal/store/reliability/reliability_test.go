package reliability

import (
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/placement"
)

// cluster returns n full nodes with the real placement and one volume. Nodes go round so many racks, if any.
func cluster(n, racks int, l Layout) Cluster {
	c := Cluster{Detection: time.Minute, ScrubPeriod: 7 * 24 * time.Hour}
	var table placement.Table
	var voters []ids.Node
	for i := range n {
		node := Node{ID: ids.Node(i + 1), Stores: true, Disks: 1}
		if racks > 0 {
			node.Domain = fmt.Sprint("rack", i%racks)
		}
		c.Nodes = append(c.Nodes, node)
		table.Nodes = append(table.Nodes, placement.Node{ID: node.ID, Weight: 1 << 20, Domain: node.Domain})
		if i < 3 || i < 5 && n >= 5 {
			voters = append(voters, node.ID)
		}
	}
	place := placement.NewMap(table)
	c.Holders = func(l Layout) (sets [][]ids.Node) {
		for g := range 4096 {
			sets = append(sets, place.Order([32]byte{byte(g >> 4), byte(g << 4)})[:l.Width])
		}
		return sets
	}
	c.Volumes = []Volume{{Parts: []Part{{l, 1 << 30}}, Voters: [][]ids.Node{voters}}}
	return c
}

func withRoom(c Cluster) Cluster {
	for i := range c.Nodes {
		c.Nodes[i].Free = 1 << 50
	}
	return c
}

func assess(c Cluster) Result { return New(c, DefaultRates()).Assess(0) }

// Patterson, Gibson and Katz (1988): 100 data disks with an MTTF of 30,000 hours, repaired in an hour.
func TestRAIDPaper(t *testing.T) {
	for _, tc := range []struct {
		name        string
		data, check int
		hours       float64
	}{
		{"no redundancy", 1, 0, 300},
		{"level 1", 1, 1, 4_500_000},
		{"level 2, groups of 10", 10, 4, 494_500},
		{"levels 3 to 5, groups of 10", 10, 1, 818_000},
		{"levels 3 to 5, groups of 25", 25, 1, 346_000},
	} {
		width := tc.data + tc.check
		groups := make([][]ids.Node, 100/tc.data)
		c := Cluster{Holders: func(Layout) [][]ids.Node { return groups }}
		for i := range len(groups) * width {
			c.Nodes = append(c.Nodes, Node{ID: ids.Node(i + 1), Stores: true, Disks: 1})
			groups[i/width] = append(groups[i/width], ids.Node(i+1))
		}
		c.Volumes = []Volume{{Parts: []Part{{Layout{width - min(tc.check, 1), width}, 1}}}} // every level corrects one failure
		loss := New(c, Rates{DiskLoss: year.Hours() / 30_000, ReplaceTime: time.Hour, RepairSpeed: 1}).Assess(0).Loss
		if got := year.Hours() / loss.Frequency; !(math.Abs(got/tc.hours-1) < 0.001) {
			t.Errorf("%s: MTTF %.0f hours, want %.0f", tc.name, got, tc.hours)
		}
	}
}

func mask(nodes []ids.Node) (m uint64) {
	for _, n := range nodes {
		m |= 1 << (n - 1)
	}
	return m
}

// holderMasks returns the distinct holder sets of the first volume's first part.
func holderMasks(c Cluster) (sets []uint64) {
	for _, s := range c.Holders(c.Volumes[0].Parts[0].Layout) {
		sets = append(sets, mask(s))
	}
	slices.Sort(sets)
	return slices.Compact(sets)
}

// domainMasks returns the nodes of each domain.
func domainMasks(c Cluster) (domains []uint64) {
	for i, a := range c.Nodes {
		m := uint64(1) << i
		for j, b := range c.Nodes {
			if a.Domain != "" && a.Domain == b.Domain {
				m |= 1 << j
			}
		}
		if !slices.Contains(domains, m) {
			domains = append(domains, m)
		}
	}
	return domains
}

// breaks reports whether some set has fewer than needed nodes left.
func breaks(sets []uint64, needed int, failed uint64) bool {
	return slices.ContainsFunc(sets, func(s uint64) bool { return bits.OnesCount64(s&^failed) < needed })
}

// TestSurvives tries every combination of failures on random clusters.
func TestSurvives(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 25 {
		n := 1 + rng.IntN(9)
		l := Layout{Width: 1 + rng.IntN(n)}
		l.Data = 1 + rng.IntN(l.Width)
		c := cluster(n, rng.IntN(5), l)
		var down uint64
		var nodes []uint64
		for i := range n {
			if nodes = append(nodes, 1<<i); rng.IntN(10) == 0 {
				c.Nodes[i].Down, down = true, down|1<<i
			}
		}
		sets, voters := holderMasks(c), c.Volumes[0].Voters[0]
		lost := func(f uint64) bool { return breaks(sets, l.Data, f) }
		stuck := func(f uint64) bool { return breaks([]uint64{mask(voters)}, len(voters)/2+1, f) }
		check := func(name string, o Outcome, fails func(uint64) bool) {
			survives := func(units []uint64) int {
				least := len(units)
				for choice := range uint(1) << len(units) {
					failed := down
					for i, u := range units {
						failed |= u * uint64(choice>>i&1)
					}
					if fails(failed) {
						least = min(least, bits.OnesCount(choice))
					}
				}
				return max(least-1, 0)
			}
			if n, d := survives(nodes), survives(domainMasks(c)); o.Nodes != n || o.Domains != d || (o.State != Estimated) != fails(down) {
				t.Errorf("%s of %v on %+v: %+v, want %d nodes and %d domains", name, l, c.Nodes, o, n, d)
			}
		}
		r := assess(c)
		check("loss", r.Loss, lost)
		check("recovery", r.Recovery, stuck)
		check("outage", r.Outage, func(f uint64) bool { return lost(f) || stuck(f) })
	}
}

// TestBoundIsTight counts the fatal triples of nodes. The bound is loosest where most, but not all, are fatal.
func TestBoundIsTight(t *testing.T) {
	for _, tc := range []struct {
		nodes, racks int
		layout       Layout
		excess       float64
	}{
		{12, 0, Layout{4, 6}, 1.001}, {12, 3, Copies(3), 1.001}, {30, 0, Copies(3), 1.65}, {80, 0, Layout{4, 6}, 1.65},
		{200, 0, Copies(3), 1.01}, {200, 10, Layout{4, 6}, 1.1},
	} {
		c := cluster(tc.nodes, tc.racks, tc.layout)
		triples := map[[3]ids.Node]bool{}
		for _, s := range c.Holders(tc.layout) {
			slices.Sort(s)
			for i := range s {
				for j := range i {
					for k := range j {
						triples[[3]ids.Node{s[i], s[j], s[k]}] = true
					}
				}
			}
		}
		want := float64(len(triples)) * 3 * math.Pow(0.02, 3) * math.Pow(0.01, 2)
		got := New(c, Rates{DiskLoss: 0.02, ReplaceTime: year / 100, RepairSpeed: 1e18}).Assess(0).Loss.Frequency
		if ratio := got / want; !(ratio > 0.999 && ratio < tc.excess) {
			t.Errorf("%+v: %.3f times the sum over all cut sets", tc, ratio)
		}
	}
}

// Each piece of bad or missing news raises the risk.
func TestBadNews(t *testing.T) {
	build := func() Cluster {
		c := withRoom(cluster(8, 0, Layout{4, 6}))
		c.Volumes[0].Parts[0].Bytes = 1 << 40
		c.Nodes[7].Disks, c.Nodes[7].LargestDisk = 4, 1<<40
		return c
	}
	base := assess(build())
	for name, change := range map[string]func(*Cluster){
		"down":              func(c *Cluster) { c.Nodes[0].Down = true },
		"behind":            func(c *Cluster) { c.Nodes[0].Behind = true },
		"lost blocks":       func(c *Cluster) { c.Nodes[0].Lost = true },
		"no room":           func(c *Cluster) { c.Nodes[0].Free = 0 },
		"unknown disks":     func(c *Cluster) { c.Nodes[0].Disks = 0 },
		"unknown disk size": func(c *Cluster) { c.Nodes[7].LargestDisk = 0 },
		"unknown holder":    func(c *Cluster) { c.Nodes = c.Nodes[1:] },
		"no nodes":          func(c *Cluster) { c.Nodes = nil },
		"no placement":      func(c *Cluster) { c.Holders = func(Layout) [][]ids.Node { return nil } },
		"shared domain":     func(c *Cluster) { c.Nodes[0].Domain, c.Nodes[1].Domain = "a", "a" },
		"slow scrub":        func(c *Cluster) { c.ScrubSpeed = 1 << 10 },
		"another volume":    func(c *Cluster) { c.Volumes = append(c.Volumes, c.Volumes[0]) },
		"unconverted data":  func(c *Cluster) { c.Volumes[0].Parts = append(c.Volumes[0].Parts, Part{Copies(2), 1}) },
	} {
		c := build()
		change(&c)
		if r := assess(c); !(r.Loss.Frequency > 1.1*base.Loss.Frequency && r.Outage.Frequency > base.Outage.Frequency) {
			t.Errorf("%s: %+v, against %+v", name, r, base)
		}
	}
}

func TestWeakestPoint(t *testing.T) {
	witnessed := cluster(2, 0, Copies(2))
	witnessed.Nodes = append(witnessed.Nodes, Node{ID: 3})
	witnessed.Volumes[0].Voters = [][]ids.Node{{1, 2, 3}}
	repairing, dead, young := cluster(3, 0, Layout{2, 3}), cluster(3, 0, Layout{2, 3}), cluster(3, 0, Copies(3))
	repairing.Nodes[0].Down, repairing.Nodes[1].Behind = true, true
	dead.Nodes[0].Down, dead.Nodes[1].Down = true, true
	young.Volumes[0].Voters = [][]ids.Node{nil}
	for _, tc := range []struct {
		got   Outcome
		state State
		text  string
	}{
		{assess(cluster(2, 0, Copies(2))).Outage, Estimated, "A failure of 1 of the voters (n1, n2)."},
		{assess(witnessed).Outage, Estimated, "2 of the voters (n1, n2, n3) at the same time"},
		{assess(witnessed).Loss, Estimated, "No spare node can take over, so repairing a lost node takes about 7 days."},
		{assess(withRoom(cluster(9, 0, Copies(2)))).Loss, Estimated, "the scrub has not yet found. A spare node takes over"},
		{assess(cluster(3, 2, Copies(3))).Outage, Estimated, `domain "rack0", and so at least 2 of the voters`},
		{assess(repairing).Loss, Unknown, "under repair (n2)"},
		{assess(dead).Loss, Unknown, "down (n1, n2), and may not return"},
		{assess(dead).Outage, Failed, "down (n1, n2)"},
		{New(dead, DefaultRates()).Repaired().Assess(0).Outage, Estimated, "2 of the"},
		{assess(young).Outage, Unknown, "Too few of the voters are known"},
	} {
		if tc.got.State != tc.state || !strings.Contains(tc.got.Weakest, tc.text) {
			t.Errorf("%+v, want %s and %q", tc.got, tc.state, tc.text)
		}
	}
}

func TestWhatIf(t *testing.T) {
	m := New(cluster(6, 0, Copies(3)), DefaultRates())
	if next, fits := m.WhatIf(Layout{4, 6}, []int{0}); !fits || next.Assess(0) != assess(cluster(6, 0, Layout{4, 6})) {
		t.Errorf("4+2: %+v, fits %v", next.Assess(0), fits)
	}
	if _, fits := m.WhatIf(Copies(4), []int{0}); fits {
		t.Error("a fourth copy fits on full disks")
	}
}

func BenchmarkAssess(b *testing.B) {
	for _, l := range []Layout{Copies(3), {4, 6}, {10, 14}, {32, 40}} {
		c := withRoom(cluster(200, 20, l))
		b.Run(l.String(), func(b *testing.B) {
			for b.Loop() {
				assess(c)
			}
		})
	}
}

// Four copies outlast metadata that three of the four nodes keep. Three copies never do.
func TestMetadataCanBeLostFirst(t *testing.T) {
	for copies, adds := range map[int]bool{3: false, 4: true} {
		c := cluster(4, 0, Layout{1, copies})
		everywhere := assess(c).Loss
		c.Volumes[0].Metadata = []ids.Node{1, 2, 3}
		if placed := assess(c).Loss; placed.Nodes != 2 || (placed.Frequency > everywhere.Frequency) != adds {
			t.Errorf("%d copies: %+v, but with metadata on all nodes %+v", copies, placed, everywhere)
		}
	}
}
