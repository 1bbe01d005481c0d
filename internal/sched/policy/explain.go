package policy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
)

// Flip is a change of the chosen node's load that would have sent the job
// elsewhere.
type Flip struct {
	Resource string  `json:"resource"`
	More     float64 `json:"more"` // jobs, or bytes
	To       string  `json:"to"`
	to       ids.Node
}

// flips reports whether Flips can tell anything: of new jobs that go by the load.
func (d Decision) flips() bool {
	return d.Chosen != 0 && d.Policy.ByLoad() && d.Inputs.At == 0 && d.Inputs.Demand.Age == 0
}

// Flips returns, per resource, the least growth on the chosen node that changes
// the choice. A resource that cannot change it alone is left out.
func (d Decision) Flips() []Flip {
	i := slices.IndexFunc(d.Inputs.Loads, func(l Load) bool { return l.Node == d.Chosen })
	if i < 0 || !d.flips() {
		return nil
	}
	try := func(change func(*Load)) ids.Node {
		in := d.Inputs
		in.Loads = slices.Clone(in.Loads)
		change(&in.Loads[i])
		return Decide(in).Chosen
	}
	var fs []Flip
	find := func(resource string, steps int, more func(step int) float64, change func(l *Load, x float64)) {
		at := func(k int) ids.Node { return try(func(l *Load) { change(l, more(k)) }) }
		lo, hi := 0, steps
		if hi <= 0 || at(hi) == d.Chosen {
			return
		}
		for hi-lo > 1 { // more load never brings the job back, so halving finds the least
			if mid := (lo + hi) / 2; at(mid) == d.Chosen {
				lo = mid
			} else {
				hi = mid
			}
		}
		to := at(hi)
		fs = append(fs, Flip{Resource: resource, More: more(hi), To: name(to), to: to})
	}
	l := d.Inputs.Loads[i]
	// Up to where prices stop growing, in tenths of a job.
	find(CPU, 1+int(10*min(l.CPUs*d.Inputs.Limit*maxUse, 1e6)), func(k int) float64 { return float64(k) / 10 },
		func(l *Load, x float64) { l.PendingJobs += x })
	if l.MemTotal > 0 && d.Policy.byMemory() {
		// Up to all that is free, in MiB.
		free := l.free()
		find(Memory, int((free+1<<20-1)>>20), func(k int) float64 { return min(float64(k)*(1<<20), float64(free)) },
			func(l *Load, x float64) { l.PendingMemory += uint64(x) })
	}
	return fs
}

// Explain tells people why: a table of nodes and prices, the choice, the
// runner-up, and what would have changed it.
func Explain(d Decision) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n", headline(d))
	fmt.Fprintf(&b, "policy %s, home %s, %d nodes, limit %g jobs per CPU, seed %d\n", d.Policy, name(d.Inputs.Home), d.Inputs.Nodes, d.Inputs.Limit, d.Seed)
	fmt.Fprintf(&b, "demand: %s\n\n", demand(d))
	table(&b, d)
	if s := unlisted(d); s != "" {
		fmt.Fprintf(&b, "%s\n", s)
	}
	b.WriteByte('\n')
	for _, s := range reasons(d) {
		fmt.Fprintf(&b, "%s\n", s)
	}
	return b.String()
}

func headline(d Decision) string {
	if d.Chosen == 0 {
		return "no node can take the job"
	}
	switch at := d.Inputs.At; at {
	case 0:
		return fmt.Sprintf("%s takes the job", name(d.Chosen))
	case d.Chosen:
		return fmt.Sprintf("the job stays on %s", name(at))
	default:
		return fmt.Sprintf("the job moves from %s to %s", name(at), name(d.Chosen))
	}
}

func demand(d Decision) string {
	cpu, mem := "CPU unknown", "memory unknown"
	if d.Inputs.Demand.CPUs > 0 {
		cpu = fmt.Sprintf("CPU %g", d.Inputs.Demand.CPUs)
	}
	if m := d.Inputs.Demand.Memory; m > 0 {
		mem = size(m) + " of memory"
	}
	s := cpu + ", " + mem
	for _, r := range d.Inputs.Demand.Reads {
		s += fmt.Sprintf(", reads %s/s from the disk of %s (%.0f%% of its time)", size(r.Bytes), name(r.Node), 100*r.Wait)
	}
	for _, e := range d.Inputs.Demand.Talk {
		if e.Files {
			s += fmt.Sprintf(", shares written files with %s (%.0f%% of its time)", name(e.Node), 100*e.Wait)
		} else {
			s += fmt.Sprintf(", exchanges %s/s with %s", size(e.Bytes), name(e.Node))
		}
	}
	if o := d.Inputs.Demand.Overhead; o > 0 && d.Policy == Unum {
		s += fmt.Sprintf(", a move takes %.2f s besides copying memory", o)
	}
	if d.Policy.byMemory() && (d.Inputs.Demand.CPUs == 0 || d.Inputs.Demand.Memory == 0) {
		s += " (unknown use is priced at the margin)"
	}
	return s
}

// table writes one line per candidate: its prices and the loads they come from.
func table(b *strings.Builder, d Decision) {
	var cols []string
	for _, p := range d.Candidates {
		for _, r := range p.Prices {
			if !slices.Contains(cols, r.Resource) {
				cols = append(cols, r.Resource)
			}
		}
	}
	rank := func(r string) int { // what is not in the list comes last, in order of names
		if i := slices.Index([]string{CPU, Memory, Data, Reads, Talk, Moving, Disk, Network, Turns, Draw}, r); i >= 0 {
			return i
		}
		return math.MaxInt
	}
	slices.SortFunc(cols, func(a, b string) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a, b)) })
	rows := [][]string{{"NODE"}}
	for _, c := range cols {
		rows[0] = append(rows[0], strings.ToUpper(c))
	}
	rows[0] = append(rows[0], "TOTAL", "JOBS/CPUS", "MEMORY FREE", "")
	for _, p := range d.Candidates {
		row := []string{name(p.Node)}
		for _, c := range cols {
			if x, ok := p.Of(c); ok {
				row = append(row, fmt.Sprintf("%.6f", x))
			} else {
				row = append(row, "-")
			}
		}
		total, note := "-", p.Refused
		switch {
		case p.Refused != "":
			note = "refused: " + p.Refused
		case p.Node == d.Chosen:
			note = "chosen"
		case p.Node == d.RunnerUp:
			note = "runner-up"
		}
		if p.Refused == "" {
			total = fmt.Sprintf("%.6f", p.Total)
		}
		jobs, free := "-", "-"
		if i := slices.IndexFunc(d.Inputs.Loads, func(l Load) bool { return l.Node == p.Node }); i >= 0 {
			l := d.Inputs.Loads[i]
			jobs = fmt.Sprintf("%.1f/%g", l.Jobs(), l.CPUs)
			if l.MemTotal > 0 {
				free = size(l.free())
			}
		}
		rows = append(rows, append(row, total, jobs, free, note))
	}
	width := make([]int, len(rows[0]))
	for _, r := range rows {
		for i, c := range r {
			width[i] = max(width[i], len(c))
		}
	}
	for _, r := range rows {
		line := ""
		for i, c := range r {
			line += fmt.Sprintf("%-*s  ", width[i], c)
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
}

// unlisted says how many nodes are no candidates, and why; "" if all are.
func unlisted(d Decision) string {
	more, priced := d.Inputs.Nodes-len(d.Candidates), 0
	if more <= 0 {
		return ""
	}
	for _, p := range d.Candidates {
		if p.Refused == "" {
			priced++
		}
	}
	why := fmt.Sprintf("%s did not know their load", name(d.Inputs.Home))
	if d.Policy == Unum && d.Inputs.Nodes > Few && priced >= sample(d.Inputs.Nodes) {
		why = fmt.Sprintf("above %d nodes only a sample is considered, drawn by the seed", Few)
	}
	return fmt.Sprintf("Not listed: %d of %d nodes; %s.", more, d.Inputs.Nodes, why)
}

// reasons returns sentences on what decided and what would have changed it.
func reasons(d Decision) []string {
	if d.Chosen == 0 {
		return []string{"Every node was refused; the table says why."}
	}
	var out []string
	c := d.candidate(d.Chosen)
	if d.RunnerUp == 0 {
		return append(out, fmt.Sprintf("There was no other node to choose: %s was the only one not refused.", name(d.Chosen)))
	}
	r := d.candidate(d.RunnerUp)
	switch {
	case d.Policy == RoundRobin || d.Policy == PVM:
		return append(out, fmt.Sprintf("It was %s's turn; %s is next.", name(d.Chosen), name(d.RunnerUp)))
	case d.Policy == Random:
		return append(out, fmt.Sprintf("The seed drew %s.", name(d.Chosen)))
	case r.Total <= c.Total || d.Policy == Unum && r.Total <= c.Total+Tie:
		why := "the seed's draw favours it"
		switch d.Chosen {
		case d.Inputs.At:
			why = "the job is there"
		case d.Inputs.Home:
			why = "it is the home node"
		}
		if d.Inputs.Demand.Child && d.Policy == Unum {
			why = "it has no more jobs for each CPU"
		}
		out = append(out, fmt.Sprintf("%s and the runner-up %s cost about the same; %s was taken because %s.",
			name(d.Chosen), name(d.RunnerUp), name(d.Chosen), why))
	default:
		resource, most := "", 0.0
		for _, p := range r.Prices {
			if own, _ := c.Of(p.Resource); p.Price-own > most {
				resource, most = p.Resource, p.Price-own
			}
		}
		out = append(out, fmt.Sprintf("The runner-up %s costs %.3f more; its %s costs %.3f more.", name(d.RunnerUp), r.Total-c.Total, resource, most))
	}
	if !d.flips() {
		return out
	}
	fs := d.Flips()
	for _, f := range fs {
		more := fmt.Sprintf("%.1f more running jobs", f.More)
		if f.Resource == Memory {
			more = size(uint64(f.More)) + " more memory in use"
		}
		dest := f.To
		if f.to == 0 {
			dest = "nobody"
		}
		out = append(out, fmt.Sprintf("With %s on %s the job would have gone to %s.", more, name(d.Chosen), dest))
	}
	if len(fs) == 0 {
		out = append(out, fmt.Sprintf("No load on %s alone would have changed the choice.", name(d.Chosen)))
	}
	return out
}

func name(n ids.Node) string {
	if n == 0 {
		return "none"
	}
	return n.String()
}

// JSON returns the same for programs: an object with chosen, runner_up, policy,
// home, seed, turn, nodes, limit, demand, candidates (node, prices, total,
// refused, load) and flips.
func JSON(d Decision) ([]byte, error) {
	type candidate struct {
		Node    string          `json:"node"`
		Prices  []ResourcePrice `json:"prices"`
		Total   float64         `json:"total"`
		Refused string          `json:"refused,omitempty"`
		Load    *Load           `json:"load,omitempty"`
	}
	v := struct {
		Chosen     string      `json:"chosen"`
		RunnerUp   string      `json:"runner_up"`
		Policy     Policy      `json:"policy"`
		Home       string      `json:"home"`
		Seed       uint64      `json:"seed"`
		Turn       uint64      `json:"turn"`
		Nodes      int         `json:"nodes"`
		Limit      float64     `json:"limit"`
		Demand     Demand      `json:"demand"`
		Candidates []candidate `json:"candidates"`
		Flips      []Flip      `json:"flips"`
		At         string      `json:"at,omitempty"` // where it runs now, if it runs
	}{Chosen: name(d.Chosen), RunnerUp: name(d.RunnerUp), Policy: d.Policy, Home: name(d.Inputs.Home), Seed: d.Seed,
		Turn: d.Inputs.Turn, Nodes: d.Inputs.Nodes, Limit: d.Inputs.Limit, Demand: d.Inputs.Demand,
		Candidates: []candidate{}, Flips: append([]Flip{}, d.Flips()...)}
	if d.Inputs.At != 0 {
		v.At = name(d.Inputs.At)
	}
	for _, p := range d.Candidates {
		c := candidate{Node: name(p.Node), Prices: append([]ResourcePrice{}, p.Prices...), Total: p.Total, Refused: p.Refused}
		if i := slices.IndexFunc(d.Inputs.Loads, func(l Load) bool { return l.Node == p.Node }); i >= 0 {
			c.Load = &d.Inputs.Loads[i]
		}
		v.Candidates = append(v.Candidates, c)
	}
	return json.MarshalIndent(v, "", "  ")
}
