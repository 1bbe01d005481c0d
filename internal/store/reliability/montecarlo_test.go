package reliability

import (
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// The simulations play failures and repairs in time, and share no formula with the model.

// events is how many top events a simulation waits for. The standard error is about 3%.
const events = 1000

// hazard is something that fails at random and is repaired after a time.
type hazard struct {
	rate, lasts   float64
	pieces, votes uint64 // the nodes that lose them
	damage        bool   // only one random block is hit, until the next scrub

	until float64
	block uint64 // its holders
}

// simulate returns the yearly frequency of loss or outage in a cluster without spares.
func simulate(c Cluster, r Rates, outage bool) float64 {
	rng := rand.New(rand.NewPCG(1, 2))
	part, sets, voters := c.Volumes[0].Parts[0], holderMasks(c), c.Volumes[0].Voters[0]
	groups := c.Holders(part.Layout)
	var hazards, active []hazard
	var total float64
	add := func(rate float64, lasts time.Duration, h hazard) {
		h.rate, h.lasts = rate, lasts.Hours()/8766
		hazards, total = append(hazards, h), total+rate
	}
	if !outage {
		r.NodeOutage, r.DomainOutage = 0, 0
	}
	rebuild := time.Duration(float64(part.Bytes) * float64(part.Layout.Width) / float64(len(c.Nodes)) / r.RepairSpeed * 1e9)
	var down uint64
	for i, n := range c.Nodes {
		if n.Down {
			down |= 1 << i
		}
		whole := hazard{pieces: 1 << i, votes: 1 << i}
		add(r.NodeLoss, r.ReplaceTime+rebuild, whole)
		add(r.NodeOutage, r.OutageTime, whole)
		for range n.Disks {
			add(r.DiskLoss, r.ReplaceTime+rebuild, whole)
			add(r.BlockDamage, c.ScrubPeriod, hazard{pieces: 1 << i, damage: true})
			whole.votes = 0 // only the first disk has the log
		}
	}
	for _, d := range domainMasks(c) {
		add(r.DomainLoss, r.ReplaceTime+rebuild, hazard{pieces: d, votes: d})
		add(r.DomainOutage, r.OutageTime, hazard{pieces: d, votes: d})
	}
	failed := func() bool {
		pieces, votes := down, down
		for _, h := range active {
			if !h.damage {
				pieces, votes = pieces|h.pieces, votes|h.votes
			}
		}
		return bits.OnesCount64(pieces) > part.Layout.Width-part.Layout.Data && breaks(sets, part.Layout.Data, pieces) ||
			outage && 2*bits.OnesCount64(mask(voters)&^votes) <= len(voters) ||
			slices.ContainsFunc(active, func(h hazard) bool {
				return h.damage && bits.OnesCount64(h.block&^pieces&^h.pieces) < part.Layout.Data
			})
	}
	now := 0.0
	for seen := 0; seen < events; {
		now += rng.ExpFloat64() / total
		active = slices.DeleteFunc(active, func(h hazard) bool { return h.until <= now })
		i := 0
		for x := rng.Float64() * total; i < len(hazards)-1 && x >= hazards[i].rate; i++ {
			x -= hazards[i].rate
		}
		h := hazards[i]
		if h.until = now + h.lasts; h.damage {
			h.until = now + rng.Float64()*h.lasts
			for h.block&h.pieces == 0 {
				h.block = mask(groups[rng.IntN(len(groups))])
			}
		}
		if active = append(active, h); failed() {
			seen, active = seen+1, active[:0]
		}
	}
	return events / now
}

func compare(t *testing.T, name string, model, simulated, excess float64) {
	t.Helper()
	ratio := model / simulated
	t.Logf("%s: model %.3g, simulation %.3g a year, ratio %.2f", name, model, simulated, ratio)
	if !(ratio > 0.9 && ratio < excess) {
		t.Errorf("%s: want a ratio from 0.9 to %v", name, excess)
	}
}

// The rates are high, so that failures coincide often enough. That also widens the model's margin.
func TestMonteCarlo(t *testing.T) {
	const day = 24 * time.Hour
	disks, degraded, large := cluster(3, 0, Copies(3)), cluster(5, 0, Copies(3)), cluster(3, 0, Layout{2, 3})
	disks.Nodes[0].Disks, disks.Nodes[1].Disks = 4, 2
	degraded.Nodes[4].Down = true
	large.Volumes[0].Parts[0].Bytes = 10 << 40
	for _, tc := range []struct {
		name    string
		cluster Cluster
		rates   Rates
	}{
		{"one node", cluster(1, 0, Copies(1)), Rates{DiskLoss: 0.1, NodeLoss: 0.1, DomainLoss: 0.1, BlockDamage: 0.1, NodeOutage: 1}},
		{"several disks", disks, Rates{DiskLoss: 1, NodeLoss: 0.5, NodeOutage: 4}},
		{"a node down", degraded, Rates{DiskLoss: 0.3, NodeOutage: 1}},
		{"slow repair", large, Rates{DiskLoss: 0.2, NodeOutage: 1}},
		{"damage", cluster(5, 0, Layout{2, 3}), Rates{DiskLoss: 0.1, BlockDamage: 1}},
		{"two racks", cluster(5, 2, Copies(3)), Rates{DiskLoss: 0.3, DomainLoss: 0.3, DomainOutage: 1}},
		{"three racks", cluster(5, 3, Copies(2)), Rates{DiskLoss: 0.2, DomainLoss: 0.2, NodeOutage: 1, DomainOutage: 1}},
		{"4+2 on twelve", cluster(12, 0, Layout{4, 6}), Rates{DiskLoss: 0.4, NodeOutage: 1}},
		{"4+2 in six racks", cluster(12, 6, Layout{4, 6}), Rates{DiskLoss: 0.3, DomainLoss: 0.3, DomainOutage: 1}},
	} {
		r := tc.rates
		r.ReplaceTime, r.OutageTime, r.RepairSpeed = 7*day, day, 10<<20
		got := New(tc.cluster, r).Assess(0)
		compare(t, tc.name+", loss", got.Loss.Frequency, simulate(tc.cluster, r, false), 1.35)
		compare(t, tc.name+", outage", got.Outage.Frequency, simulate(tc.cluster, r, true), 1.35)
	}
}

// simulateSpares follows the two copies of a block from each pair of nodes, as repair moves them to the first live
// nodes of their order. Times are in years.
func simulateSpares(nodes int, rate, repair, replace float64) float64 {
	rng := rand.New(rand.NewPCG(1, 3))
	var orders [][]int
	for range 4 * nodes * nodes {
		orders = append(orders, rng.Perm(nodes))
	}
	back, holders := make([]float64, nodes), make([]uint64, len(orders))
	now, due := 0.0, 0.0
	for seen := 0; seen < events; {
		now += rng.ExpFloat64() / rate / float64(nodes)
		victim := rng.IntN(nodes)
		if back[victim] > now {
			continue
		}
		for g, order := range orders {
			if now >= due {
				holders[g] = 0
				for _, n := range order {
					if back[n] <= now && bits.OnesCount64(holders[g]) < 2 {
						holders[g] |= 1 << n
					}
				}
			}
			holders[g] &^= 1 << victim
		}
		back[victim], due = now+replace, now+repair
		if slices.Contains(holders, 0) {
			seen, due = seen+1, math.Inf(-1)
			clear(back)
		}
	}
	return events / now
}

func TestMonteCarloWithSpares(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes           int
		repair, replace time.Duration
	}{
		"failures during a repair": {5, year / 200, year / 30},
		"the spare runs out":       {3, time.Minute, year / 16},
	} {
		c := withRoom(cluster(tc.nodes, 0, Copies(2)))
		c.Detection = tc.repair
		got := New(c, Rates{DiskLoss: 1, ReplaceTime: tc.replace, RepairSpeed: 1e18}).Assess(0)
		compare(t, name, got.Loss.Frequency, simulateSpares(tc.nodes, 1, years(tc.repair), years(tc.replace)), 1.4)
	}
}
