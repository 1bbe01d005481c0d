package procfs

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestWaypoints(t *testing.T) {
	got, err := waypointsOf([]jobapi.Bind{{From: "a", At: "/unum/p/a"}, {From: "b", At: "/unum/p/b"}, {From: "/unum/s/job", At: "/unum/s/job"}})
	want := []waypoint{
		{"/unum", 0, homeDirMode, true}, {"/unum/p", 0, homeDirMode, true}, {"/unum/p/a", 1, homeDirMode, true}, {"/unum/p/b", 1, homeDirMode, true},
		{"/unum/s", 0, dir | 0o111, false}, {"/unum/s/job", 4, file, false},
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v", got, err)
	}
	// One more would have the inode number of the next job's root.
	for depth, refused := range map[int]bool{maxWaypoints - 1: false, maxWaypoints: true} {
		if _, err := waypointsOf([]jobapi.Bind{{At: "/unum" + strings.Repeat("/d", depth)}}); errs.Has(err, errs.TooLarge) != refused {
			t.Errorf("depth %d: %v", depth, err)
		}
	}
}
