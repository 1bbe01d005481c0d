package node

import (
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/api"
)

// A leader of the previous release would drop a schedule's --alone, and would never delete the nested volumes' snapshots.
func TestSchedulesIgnoreNestedVolumesUntilFinalized(t *testing.T) {
	t.Parallel()
	n := unfinalized(t)
	ctx, schedules := asRoot(t.Context(), n), n.provided.schedules
	if _, err := n.fs.volumes.Create(ctx, &api.CreateVolumeRequest{Name: "inner"}); err != nil {
		t.Fatal(err)
	}
	add := func(name, volume string, alone bool) error {
		_, err := schedules.Add(ctx, &api.AddScheduleRequest{Name: name, When: "0 3 29 2 *", Zone: "UTC", Volume: volume, Keep: 1, Alone: alone})
		return err
	}
	run := func(name, volume string, alone bool, wantInner int) {
		t.Helper()
		err := add(name, volume, alone)
		if err == nil {
			_, err = schedules.Run(ctx, &api.ScheduleRequest{Name: name})
		}
		if err != nil {
			t.Fatal(err)
		}
		testenv.Await(t, "the schedule has run", func() bool {
			list, _ := schedules.List(ctx, &api.ListSchedulesRequest{})
			for _, s := range list.GetSchedules() {
				if s.Name == name {
					return s.Last.GetResult() == "succeeded"
				}
			}
			return false
		})
		if list, err := n.fs.volumes.ListSnapshots(ctx, &api.ListSnapshotsRequest{Volume: "inner"}); err != nil || len(list.Snapshots) != wantInner {
			t.Fatalf("after %s, the nested volume has %v, want %d snapshots: %v", name, list, wantInner, err)
		}
	}
	if err := add("refused", "root", true); !errs.Has(err, errs.NotSupported) {
		t.Errorf("--alone before finalization: %v", err)
	}
	run("early", "root", false, 0)
	run("early-pattern", "ro*", false, 0)
	if err := n.finalizer.Finalize(ctx); err != nil {
		t.Fatal(err)
	}
	run("alone", "root", true, 0)
	run("late", "root", false, 1)
}
