package procfs

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

func TestMountPaths(t *testing.T) {
	got, err := mountPathsOf(&proto.Visit{
		Parents: map[string]proto.Parent{"/unum": {Access: 5}, "/unum/p": {Access: 255}, "/unum/s": {Access: 7}},
		Binds:   []jobapi.Bind{{From: "a", At: "/unum/p/a"}, {From: "b", At: "/unum/p/b"}, {From: "/unum/s/job", At: "/unum/s/job"}},
	})
	want := []mountPath{
		{"/unum", 0, dir | 0o555, true}, {"/unum/p", 0, dir | 0o777, true}, {"/unum/p/a", 1, dir, true}, {"/unum/p/b", 1, dir, true},
		{"/unum/s", 0, dir | 0o111, false}, {"/unum/s/job", 4, file, false},
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v", got, err)
	}
	// One more would have the inode number of the next job's root.
	for depth, refused := range map[int]bool{maxMountPaths - 1: false, maxMountPaths: true} {
		if _, err := mountPathsOf(&proto.Visit{Binds: []jobapi.Bind{{At: "/unum" + strings.Repeat("/d", depth)}}}); errs.Has(err, errs.TooLarge) != refused {
			t.Errorf("depth %d: %v", depth, err)
		}
	}
}
