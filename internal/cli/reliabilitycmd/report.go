package reliabilitycmd

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/reliability"
)

// leastProbability is the smallest figure shown. Below it, the causes that the model omits prevail.
const leastProbability = 1e-9

// report is the command's result, and its JSON form.
type report struct {
	Volumes     []volume    `json:"volumes"`
	Assumptions assumptions `json:"assumptions"`
	Notes       []string    `json:"notes"`
}

type volume struct {
	Name string `json:"name"`
	assessment
	Repaired *assessment  `json:"repaired,omitempty"` // only while nodes are down or under repair
	WhatIf   []assessment `json:"what_if,omitempty"`
}

type assessment struct {
	Layout   string  `json:"layout"`
	Space    float64 `json:"space_factor"`
	Loss     outcome `json:"loss"`
	Outage   outcome `json:"outage"`
	Recovery outcome `json:"recovery"`
}

type outcome struct {
	State       reliability.State `json:"state"`
	Disks       int               `json:"survives_disks"`
	Nodes       int               `json:"survives_nodes"`
	Domains     int               `json:"survives_domains"`
	Probability float64           `json:"yearly_probability"`
	Weakest     string            `json:"weakest_point"`
}

type assumptions struct {
	DiskLoss     float64 `json:"disk_loss"`
	NodeLoss     float64 `json:"node_loss"`
	DomainLoss   float64 `json:"domain_loss"`
	BlockDamage  float64 `json:"block_damage"`
	NodeOutage   float64 `json:"node_outages"`
	DomainOutage float64 `json:"domain_outages"`
	OutageTime   float64 `json:"outage_seconds"`
	ReplaceTime  float64 `json:"replace_seconds"`
	RepairSpeed  uint64  `json:"repair_bytes_per_second"`
	RepairSource string  `json:"repair_speed_source"` // assumed, measured or given
	Labelled     bool    `json:"domains_labelled"`    // every node has a failure domain
}

func newReport(facts *api.ReliabilityFacts, o options) (*report, error) {
	c, placed, err := toCluster(facts)
	if err != nil {
		return nil, err
	}
	var chosen []int
	for i, v := range c.Volumes {
		if len(o.volumes) == 0 || slices.Contains(o.volumes, v.Name) {
			chosen = append(chosen, i)
		}
	}
	if chosen == nil {
		return nil, errs.E(errs.NotFound, "assess volume", strings.Join(o.volumes, " "), "there is no such volume").WithRemedy("unum volume list")
	}
	rates, source := withSpeed(facts, o)
	r := &report{Assumptions: assumptions{
		DiskLoss: rates.DiskLoss, NodeLoss: rates.NodeLoss, DomainLoss: rates.DomainLoss, BlockDamage: rates.BlockDamage,
		NodeOutage: rates.NodeOutage, DomainOutage: rates.DomainOutage, OutageTime: rates.OutageTime.Seconds(),
		ReplaceTime: rates.ReplaceTime.Seconds(), RepairSpeed: uint64(rates.RepairSpeed), RepairSource: source,
	}}
	if facts.Stale {
		r.note("No quorum answers, so the layout is the last that this node knew.")
	}
	degraded := r.noteNodes(c.Nodes)
	now := reliability.New(c, rates)
	repaired := now.Repaired()
	for _, i := range chosen {
		v := volume{Name: c.Volumes[i].Name, assessment: r.assessment(now.Assess(i), c.Volumes[i].Parts...)}
		if degraded {
			v.Repaired = new(r.assessment(repaired.Assess(i), c.Volumes[i].Parts...))
		}
		r.Volumes = append(r.Volumes, v)
	}
	for _, l := range o.whatIf {
		if l.Width > placed {
			return nil, errs.E(errs.Invalid, "assess layout", l.String(), "it needs %d storage nodes, and the cluster has %d", l.Width, placed)
		}
		m, fits := repaired.WhatIf(l, chosen)
		if !fits {
			r.note("With %v, the data may not fit on the disks.", l)
		}
		for k, i := range chosen {
			r.Volumes[k].WhatIf = append(r.Volumes[k].WhatIf, r.assessment(m.Assess(i), reliability.Part{Layout: l}))
		}
	}
	r.note("Mistakes, software faults and events that hit several domains are not counted. Keep backups.")
	return r, nil
}

// toCluster converts the facts, and also returns the number of nodes in the placement.
func toCluster(facts *api.ReliabilityFacts) (reliability.Cluster, int, error) {
	var table placement.Table
	if err := json.Unmarshal(facts.Placement, &table); err != nil {
		return reliability.Cluster{}, 0, errs.E(errs.Corrupt, "read the placement", "", "%w", err)
	}
	place := placement.NewMap(table)
	c := reliability.Cluster{
		Holders: func(l reliability.Layout) [][]ids.Node {
			if l.Data > 1 {
				return place.StripeSets(l.Width)
			}
			return place.Sets(l.Width)
		},
		Detection: facts.Detection.AsDuration(), ScrubPeriod: facts.ScrubPeriod.AsDuration(), ScrubSpeed: float64(facts.ScrubSpeed),
	}
	for _, n := range facts.Nodes {
		c.Nodes = append(c.Nodes, reliability.Node{ID: ids.Node(n.Id), Domain: n.Domain, Stores: n.Stores, Down: n.Down, Behind: n.Behind,
			Lost: n.Lost, Disks: int(n.Disks), Free: n.FreeBytes, LargestDisk: n.LargestDiskBytes})
	}
	for _, v := range facts.Volumes {
		vol := reliability.Volume{Name: v.Name, Voters: make([][]ids.Node, len(v.Groups))}
		for _, p := range v.Parts {
			vol.Parts = append(vol.Parts, reliability.Part{Layout: reliability.Layout{Data: int(p.Data), Width: int(p.Width)}, Bytes: p.Bytes})
		}
		for i, g := range v.Groups {
			for _, n := range g.Voters {
				vol.Voters[i] = append(vol.Voters[i], ids.Node(n))
			}
		}
		if n := len(vol.Voters); n > 0 { // its own group is the last
			vol.Metadata = slices.DeleteFunc(slices.Clone(vol.Voters[n-1]), func(p ids.Node) bool {
				return slices.ContainsFunc(c.Nodes, func(n reliability.Node) bool { return n.ID == p && !n.Stores })
			})
		}
		c.Volumes = append(c.Volumes, vol)
	}
	return c, len(table.Nodes), nil
}

// withSpeed returns the rates with the repair speed that was given, or else the slowest that was measured, and its source.
func withSpeed(facts *api.ReliabilityFacts, o options) (r reliability.Rates, source string) {
	r, source = o.rates, "assumed"
	for _, n := range facts.Nodes {
		if n.RepairSpeed > 0 && (source == "assumed" || n.RepairSpeed < r.RepairSpeed) {
			r.RepairSpeed, source = n.RepairSpeed, "measured"
		}
	}
	if o.speed > 0 {
		r.RepairSpeed, source = float64(o.speed), "given"
	}
	return r, source
}

func (r *report) note(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// noteNodes notes what is wrong or unknown about the nodes, and reports whether any is down or under repair.
func (r *report) noteNodes(nodes []reliability.Node) bool {
	some := func(format string, is func(reliability.Node) bool) bool {
		var list []ids.Node
		for _, n := range nodes {
			if is(n) {
				list = append(list, n.ID)
			}
		}
		if list != nil {
			r.note(format, reliability.Names(list))
		}
		return list != nil
	}
	down := some("Down, and counted as absent all year: %s.", func(n reliability.Node) bool { return n.Down })
	behind := some("Under repair, and counted as empty all year: %s.", func(n reliability.Node) bool { return n.Behind || n.Lost })
	r.Assumptions.Labelled = !some("No failure-domain label, so assumed to fail independently: %s.", func(n reliability.Node) bool { return n.Domain == "" })
	return down || behind
}

func (r *report) assessment(res reliability.Result, parts ...reliability.Part) assessment {
	var names []string
	var content, stored float64
	for _, p := range parts {
		names = append(names, p.Layout.String())
		content, stored = content+float64(p.Bytes), stored+float64(p.Bytes)*p.Layout.Overhead()
	}
	if content == 0 {
		content, stored = 1, parts[0].Layout.Overhead()
	}
	return assessment{strings.Join(names, " and "), math.Round(100*stored/content) / 100, r.outcome(res.Loss), r.outcome(res.Outage), r.outcome(res.Recovery)}
}

func (r *report) outcome(o reliability.Outcome) outcome {
	if !r.Assumptions.Labelled { // they may all share a rack
		o.Domains = 0
	}
	return outcome{State: o.State, Disks: o.Nodes, Nodes: o.Nodes, Domains: o.Domains, Probability: roundUp(o.Probability()), Weakest: o.Weakest}
}

// roundUp rounds a probability up to one significant digit.
func roundUp(p float64) float64 {
	for exp := int(math.Round(math.Log10(leastProbability))); exp < 0; exp++ {
		for digit := 1; digit <= 9; digit++ {
			if x, _ := strconv.ParseFloat(fmt.Sprintf("%de%d", digit, exp), 64); p <= x { // parsed, so that it prints as one digit
				return x
			}
		}
	}
	return 1
}
