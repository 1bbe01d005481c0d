package reconciler

import (
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

func TestPlanReadsOnlyNewVolumes(t *testing.T) {
	const moved, deleted = 7, 8
	reads := 0
	record := func(v ids.Volume) (x state.Volume, listed bool) {
		if reads++; v == moved {
			x.Placement.Epoch = 2
		}
		x.ID = v
		return x, v != deleted
	}
	volumes, only := newVolumes([]ids.Volume{9001, deleted, 9000, 9001}, record)
	if !only || len(volumes) != 2 || volumes[0].ID != 9000 || volumes[1].ID != 9001 || reads != 3 {
		t.Errorf("after %d reads, the plan is for %v alone: %v", reads, volumes, only)
	}
	if _, only := newVolumes([]ids.Volume{9000, moved}, record); only {
		t.Error("a move does not have all volumes planned")
	}
}
