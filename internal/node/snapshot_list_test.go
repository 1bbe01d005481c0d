package node

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/api"
)

// A list selects snapshots by page and by path, and marks those that an unused volume still equals.
func TestSnapshotLists(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	n := f.node[1]
	a, ab := f.volume(1, "a"), f.volume(1, "ab")
	take := func(volume, name string) {
		t.Helper()
		if _, err := n.fs.volumes.Snapshot(f.ctx, &api.SnapshotRequest{Volume: volume, Name: name}); err != nil {
			t.Fatal(err)
		}
	}
	list := func(req *api.ListSnapshotsRequest) string {
		t.Helper()
		r, err := n.fs.volumes.ListSnapshots(f.ctx, req)
		if err != nil || r.Next != 0 {
			t.Fatal(r, err)
		}
		var names []string
		for _, s := range r.Snapshots {
			names = append(names, s.Volume+"/"+s.Name+map[bool]string{true: "="}[s.Unchanged])
		}
		return strings.Join(names, " ")
	}
	take("root", "r")
	take("a", "old")
	take("ab", "only")
	put(t, f.ctx, n, a, "f", "content")
	take("a", "new")
	if err := n.fs.tree.Done(f.ctx, a); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "the later page has the unused volume", func() bool {
		return list(&api.ListSnapshotsRequest{First: new(uint32(ab))}) == "ab/only="
	})
	testenv.Await(t, "only the newest snapshot equals the volume", func() bool {
		return list(&api.ListSnapshotsRequest{Volume: "a"}) == "a/old a/new="
	})
	if got := list(&api.ListSnapshotsRequest{Above: []byte(filepath.Join(f.cfg[1].Mount, "ab", "x"))}); got != "root/r ab/only=" {
		t.Errorf("above a file: %s", got)
	}
}
