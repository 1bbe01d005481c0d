package reliabilitycmd

import (
	"fmt"
	"io"
	"math"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/store/reliability"
)

// lineWidth is where sentences wrap, in columns.
const lineWidth = 100

func (r *report) print(out io.Writer) error {
	w, a := table.New(out), r.Assumptions
	for _, v := range r.Volumes {
		fmt.Fprintf(w, "Volume %s\n  LAYOUT\tSPACE\tRISK\tPER YEAR\tSURVIVES ANY\n", v.Name)
		r.printRows(w, v.Layout, v.assessment)
		r.printRow(w, "\t", "quorum loss", v.Recovery)
		if v.Repaired != nil {
			r.printRows(w, "once repaired", *v.Repaired)
		}
		for _, other := range v.WhatIf {
			r.printRows(w, "what if "+other.Layout, other)
		}
		wrap(w, "Weakest point now, for data loss: "+v.Loss.Weakest)
		wrap(w, "Weakest point now, for outages: "+v.Outage.Weakest)
		fmt.Fprintln(w)
	}
	seconds := func(s float64) string {
		return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(time.Duration(s * float64(time.Second)).String())
	}
	fmt.Fprintln(w, "Assumptions")
	wrap(w, fmt.Sprintf("Lost each year: %s of disks, %s of nodes, %s of domains. Replacement takes %v.",
		percent(a.DiskLoss), percent(a.NodeLoss), percent(a.DomainLoss), seconds(a.ReplaceTime)))
	wrap(w, fmt.Sprintf("Outages each year: %.10g per node, %.10g per domain, of %v each.", a.NodeOutage, a.DomainOutage, seconds(a.OutageTime)))
	wrap(w, fmt.Sprintf("Each year, %s of disks damage a block unnoticed.", percent(a.BlockDamage)))
	wrap(w, fmt.Sprintf("Repair speed: %s/s (%s).", units.Bytes(a.RepairSpeed), a.RepairSource))
	for _, n := range r.Notes {
		wrap(w, n)
	}
	return w.Flush()
}

func (r *report) printRows(w io.Writer, title string, a assessment) {
	r.printRow(w, fmt.Sprintf("%s\t%vx", title, a.Space), "data loss", a.Loss)
	r.printRow(w, "\t", "outage", a.Outage)
}

func (r *report) printRow(w io.Writer, head, risk string, o outcome) {
	survives := fmt.Sprintf("%d disks or nodes", o.Nodes)
	if o.Nodes == 1 {
		survives = "1 disk or node"
	}
	switch {
	case o.State != reliability.Estimated:
		survives = "-"
	case !r.Assumptions.Labelled:
	case o.Domains == 1:
		survives += ", 1 domain"
	default:
		survives += fmt.Sprintf(", %d domains", o.Domains)
	}
	fmt.Fprintf(w, "  %s\t%s\t%s\t%s\n", head, risk, o.chance(), survives)
}

// chance prints the yearly probability.
func (o outcome) chance() string {
	switch p := o.Probability; {
	case o.State == reliability.Unknown:
		return "unknown"
	case o.State == reliability.Failed:
		return "happening now"
	case p == 1:
		return "over 90%"
	case p >= 1e-3:
		return percent(p)
	case p >= 1e-6:
		return fmt.Sprintf("%v in a million", math.Round(p*1e6))
	case p > leastProbability:
		return fmt.Sprintf("%v in a billion", math.Round(p*1e9))
	}
	return "under 1 in a billion"
}

// wrap prints an indented paragraph.
func wrap(w io.Writer, text string) {
	line := " "
	for word := range strings.FieldsSeq(text) {
		if len(line)+1+len(word) > lineWidth {
			fmt.Fprintln(w, line)
			line = "   "
		}
		line += " " + word
	}
	fmt.Fprintln(w, line)
}
