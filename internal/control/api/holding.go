package api

import (
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// ToHolding converts a holding of the control API, which may be nil.
func ToHolding(h *Holding) queuestate.Holding {
	a := h.GetAmount()
	out := queuestate.Holding{Jobs: h.GetJobs(), Amount: queuestate.Amount{CPUs: queuestate.CPUs(a.GetMilliCpus()), Memory: a.GetMemoryBytes()}}
	for _, name := range slices.Sorted(maps.Keys(a.GetResources())) {
		out.Amount.Resources = append(out.Amount.Resources, queuestate.Resource{Name: name, Count: a.Resources[name]})
	}
	return out
}
