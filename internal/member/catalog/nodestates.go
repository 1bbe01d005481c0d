package catalog

import (
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/sched/power"
)

// drainedPage is how many marks of drained nodes are read at a time.
const drainedPage = 1000

// readDrainedNodes lists the nodes that the cluster state marks as drained.
func readDrainedNodes(v state.View) (nodes []ids.Node, err error) {
	for from, more := "", true; more; {
		var keys []state.Key
		if keys, more, err = v.List(jobstate.DrainedPrefix, from, drainedPage); err != nil {
			return nil, err
		}
		for _, k := range keys {
			if p, err := ids.ParseNode(strings.TrimPrefix(k.Key, jobstate.DrainedPrefix)); err == nil && k.Key == jobstate.DrainKey(p) {
				nodes = append(nodes, p)
			}
			from = k.Key
		}
	}
	return nodes, nil
}

// readPowerSummaries returns the nodes' power summaries that are not zero. An unreadable record counts as zero, as in
// service/power, which owns the records.
func readPowerSummaries(v state.View) (summaries map[ids.Node]power.Summary, err error) {
	objects, err := v.Objects(state.PowerObject)
	for _, o := range objects {
		var r power.Record
		n, notNode := ids.ParseNode(o.Name) // one object holds the settings
		if notNode != nil || wire.Unmarshal(o.Value, &r) != nil {
			continue
		}
		if sum := (power.Summary{Phase: r.Phase, Failure: r.Failure}); sum != (power.Summary{}) {
			if summaries == nil {
				summaries = map[ids.Node]power.Summary{}
			}
			summaries[n] = sum
		}
	}
	return summaries, err
}
