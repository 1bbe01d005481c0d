package node

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/sched/policy"
)

// counted asks a node over its socket what is below some paths of the tree.
func counted(t *testing.T, ctx context.Context, cfg Config, req *api.UsageRequest, paths ...string) string {
	t.Helper()
	c, err := api.Dial(ctx, cfg.Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, p := range paths {
		req.Paths = append(req.Paths, []byte(strings.Replace(p, "/unum", cfg.Mount, 1)))
	}
	s, err := c.Volumes.Usage(ctx, req)
	var out []string
	for err == nil {
		var r *api.UsageResponse
		if r, err = s.Recv(); err == nil {
			for _, e := range r.Entries {
				out = append(out, strings.TrimSpace(fmt.Sprintf("%d:%s %d %d %d %s", e.Asked, e.Path, e.Files, e.Bytes, e.DiskBytes, e.Problem)))
			}
		}
	}
	if err != io.EOF {
		t.Fatal(err)
	}
	return strings.Join(out, "; ")
}

// What is written on one node is counted on another, with the copies that are kept; disks and
// volumes are told, also of a node that is dead.
func TestRoom(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, cfg1 := founded(t)
	v := addVolume(t, ctx, n1, "v")
	if _, err := n1.fs.tree.Mount(ctx, vfs.Request{}, ids.RootInode, "v", v); err != nil {
		t.Fatal(err)
	}
	put(t, ctx, n1, 0, "f", strings.Repeat("f", 1000))
	put(t, ctx, n1, v, "g", strings.Repeat("g", 100))
	if got, want := counted(t, ctx, cfg1, &api.UsageRequest{}, "/unum"), "0: 4 1100 1100"; got != want {
		t.Errorf("on one node: %s, want %s", got, want)
	}
	_, cfg2, stop := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2)
	testenv.Await(t, "n2 counts both, and the other copy", func() bool {
		return counted(t, ctx, cfg2, &api.UsageRequest{Depth: 1, All: true}, "/unum", "/unum/v/g", "/unum/x", "/tmp") ==
			"0:f 1 1000 2000; 0:v 2 100 200; 0: 4 1100 2200; 1: 1 100 200; 2: 0 0 0 no such file or directory; 3: 0 0 0 the path is not in the shared file system, which is mounted at "+cfg2.Mount+": use plain du"
	})

	room := func() *api.RoomResponse {
		t.Helper()
		r, err := n1.fs.volumes.Room(ctx, &api.RoomRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	testenv.Await(t, "both disks are known", func() bool {
		r := room()
		return len(r.Disks) == 2 && r.Disks[0].Free > 0 && r.Disks[1].Free > 0
	})
	r := room()
	for _, d := range r.Disks {
		if !d.Alive || d.Hostname != "host" || d.Free+d.Content > d.Size {
			t.Errorf("%+v", d)
		}
	}
	if r.Copies != 2 || r.Free == 0 || r.Free > r.Disks[0].Free {
		t.Errorf("%d free, %d copies", r.Free, r.Copies)
	}
	if x := r.Volumes; len(x) != 2 || x[0].DiskBytes != 2000 || x[1].DiskBytes != 200 || x[1].Volume.Name != "v" || x[1].Volume.Copies != 2 || x[0].SnapshotBytes != 0 || x[0].More {
		t.Errorf("%+v", x)
	}
	stop()
	testenv.Await(t, "n2 is not alive", func() bool { d := room().Disks; return len(d) == 2 && d[0].Alive && !d[1].Alive })
}

// A node does not leave where what is stored does not fit on those that stay, unless that is forced.
func TestLeaveNeedsRoom(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	cfg1 := config(t)
	if err := Found(cfg1); err != nil {
		t.Fatal(err)
	}
	n1, _ := start(t, cfg1)
	settled(t, n1, 1)
	put(t, ctx, n1, 0, "f", strings.Repeat("f", 1000))
	n2, _, _ := join(t, ctx, n1, state.RoleStore, func(n *Node) {
		n.job.scheduler.Adjust = func(l *policy.Load) { l.DiskTotal, l.DiskUsed, l.Stored = 1<<30, 1<<30-client.Reserve-100, 0 }
	})
	awaitVoters(t, n1, 1, 2)
	settled(t, n2, 2)
	testenv.Await(t, "n1 knows n2's disk", func() bool { _, known := n1.tracker.Load(2); return known })
	leave := func(force bool) (said string, err error) {
		c, err := api.Dial(ctx, cfg1.Socket)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		s, err := c.Node.Leave(ctx, &api.LeaveRequest{Force: force})
		for err == nil {
			var r *api.LeaveResponse
			if r, err = s.Recv(); err == nil {
				said = r.Text
			}
		}
		return said, err
	}
	if said, err := leave(false); !errs.Has(err, errs.NoSpace) || said != "" || !strings.Contains(err.Error(), "files and snapshots take 1000 B, and the remaining nodes can hold 100 B") {
		t.Errorf("it is refused with %q, %v", said, err)
	}
	if m := n2.catalog.Known()[1]; m.State != state.Active {
		t.Errorf("n1 is %v", m.State)
	}
	if why := n1.fs.volumes.Shortage(ctx, 2); why != "" {
		t.Errorf("n2 may not go: %s", why)
	}
	if said, err := leave(true); err != io.EOF && !errs.Has(err, errs.Unavailable) || !strings.Contains(said, "this node is stopping") {
		t.Errorf("by force: %q, %v", said, err)
	}
	testenv.Await(t, "n1 has left", func() bool { _, err := os.Stat(cfg1.dir().Join(datadir.FileNode)); return os.IsNotExist(err) })
}
