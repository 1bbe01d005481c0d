package schedule

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/schedulestate"
)

// volumeSet is the snapshots of volumes, by name.
type volumeSet struct {
	mu      sync.Mutex
	of      map[string][]*api.Snapshot
	parents map[string]uint32
	full    string // a volume that takes no snapshots
}

func (s *volumeSet) List(context.Context, *api.ListVolumesRequest) (*api.ListVolumesResponse, error) {
	r := &api.ListVolumesResponse{}
	for i, name := range slices.Sorted(maps.Keys(s.of)) {
		r.Volumes = append(r.Volumes, &api.Volume{Id: uint32(i), Name: name, State: "mounted"})
		if parent, ok := s.parents[name]; ok {
			r.Volumes[i].Parent = &parent
		}
	}
	return r, nil
}

func (s *volumeSet) ListSnapshots(_ context.Context, q *api.ListSnapshotsRequest) (*api.ListSnapshotsResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &api.ListSnapshotsResponse{Snapshots: slices.Clone(s.of[q.Volume])}, nil
}

func (s *volumeSet) Snapshot(_ context.Context, q *api.SnapshotRequest) (*api.SnapshotResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if q.Volume == s.full {
		return nil, errs.TooLarge.Err()
	}
	s.of[q.Volume] = append(s.of[q.Volume], &api.Snapshot{Name: q.Name, Taken: q.Taken, Unchanged: true})
	return &api.SnapshotResponse{}, nil
}

func (s *volumeSet) DeleteSnapshot(_ context.Context, q *api.DeleteSnapshotRequest) (*api.DeleteSnapshotResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.of[q.Volume] = slices.DeleteFunc(s.of[q.Volume], func(x *api.Snapshot) bool { return x.Name == q.Name })
	return &api.DeleteSnapshotResponse{}, nil
}

func (s *volumeSet) change(volumes ...string) {
	for _, v := range volumes {
		for _, x := range s.of[v] {
			x.Unchanged = false
		}
	}
}

func (s *volumeSet) String() (text string) {
	for _, v := range slices.Sorted(maps.Keys(s.of)) {
		text += v + ":"
		for _, x := range s.of[v] {
			text += " " + x.Name
		}
		text += "; "
	}
	return text
}

func TestScheduleWithPattern(t *testing.T) {
	users := &api.Snapshot{Name: "s-0", Taken: timestamppb.New(time.Unix(0, 0))}
	set := &volumeSet{of: map[string][]*api.Snapshot{"home-busy": {users}, "home-idle": nil, "home-rare": nil, "src": nil}}
	var changed error
	r := rotation{&schedulestate.Schedule{Volume: "home-*", Keep: 2, Tag: 7}, false, set, func(context.Context) error { return changed }}
	run := func(hour int, want string) error {
		t.Helper()
		r.BeginSnapshot(schedulestate.Snapshot{Name: fmt.Sprint("s-", hour), Taken: int64(time.Duration(hour) * time.Hour)})
		err := r.run(t.Context())
		if got := set.String(); got != want {
			t.Fatalf("hour %d: %s (%v), want %s", hour, got, err, want)
		}
		return err
	}
	run(1, "home-busy: s-0 s-1; home-idle: s-1; home-rare: s-1; src:; ")
	set.change("home-busy", "home-rare")
	run(2, "home-busy: s-0 s-1 s-2; home-idle: s-1; home-rare: s-1 s-2; src:; ")
	for range 2 { // the next leader repeats the run
		set.change("home-busy")
		if err := run(3, "home-busy: s-0 s-2 s-3; home-idle: s-1; home-rare: s-1 s-2; src:; "); err != nil {
			t.Fatal(err)
		}
	}

	set.change("home-busy", "home-rare")
	set.full = "home-busy"
	if err := run(4, "home-busy: s-0 s-2 s-3; home-idle: s-1; home-rare: s-2 s-4; src:; "); err == nil || !strings.Contains(err.Error(), "1 of 3 volumes") {
		t.Errorf("a volume fails: %v", err)
	}
	r.Keep, changed = 1, errChanged
	if err := run(5, "home-busy: s-0 s-2 s-3; home-idle: s-1; home-rare: s-2 s-4; src:; "); err != errChanged {
		t.Errorf("the schedule was replaced: %v", err)
	}

	for pattern, class := range map[string]errs.Class{"home-[": errs.Invalid, "none*": errs.NotFound} {
		if _, err := matching(t.Context(), set, pattern, false); !errs.Has(err, class) {
			t.Errorf("%s: %v", pattern, err)
		}
	}
}

func TestPatternIncludesNestedVolumes(t *testing.T) {
	set := &volumeSet{of: map[string][]*api.Snapshot{"a": nil, "home": nil, "inner": nil, "innermost": nil, "other": nil},
		parents: map[string]uint32{"home": 0, "inner": 1, "innermost": 2, "other": 0}}
	for alone, want := range map[bool][]string{false: {"home", "inner", "innermost"}, true: {"home"}} {
		found, err := matching(t.Context(), set, "h*", alone)
		if !slices.EqualFunc(found, want, func(v *api.Volume, name string) bool { return v.Name == name }) {
			t.Errorf("alone: %v; found %v: %v", alone, found, err)
		}
	}
}
