package node

import (
	"context"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/proto"
)

// awaitFence repeats a fence as a restart does.
func awaitFence(t *testing.T, ctx context.Context, n *Node, who ids.Node, job ids.Job) {
	t.Helper()
	for ; ctx.Err() == nil; clock.Sleep(ctx, proto.OverRetry) {
		attempt, cancel := context.WithTimeout(ctx, proto.OverTimeout)
		done := n.replicas.FenceJob(attempt, who, job, 1)
		if cancel(); done {
			return
		}
	}
	t.Fatalf("job %d of %v is not fenced", job, who)
}

func hasFence(t *testing.T, ctx context.Context, n *Node, v ids.Volume, who ids.Node, job ids.Job) (has bool) {
	t.Helper()
	err := n.replicas.Sync(ctx, v)
	if err == nil {
		err = n.replicas.View(v, func(now meta.View) error {
			f, err := now.Fences(who)
			has = f.Has(job, 1)
			return err
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return has
}

// All replicas of one volume are down. The others keep working, a job of one of those nodes can be replaced, and the
// volume gets that fence when it returns.
func TestFenceOutlastsVolumeThatIsDown(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	f := newFleet(t, slices.Repeat([]state.Role{state.RoleStore}, 4)...)
	n1 := f.node[1]
	awaitVoters(t, n1, 1, 2, 3, 4, 5)
	placesVolumes(t, n1)
	down, used, idle := f.volume(1, "down"), f.volume(1, "used"), f.volume(1, "idle")
	for size := 6; size <= 8; size++ {
		n, cfg, stop := join(t, f.ctx, n1, state.RoleStore)
		f.node[n.id], f.cfg[n.id], f.halt[n.id] = n, cfg, stop
		settled(t, n1, size)
	}
	all := f.nodes(1, 2, 3, 4, 5, 6, 7, 8)
	awaitPlaced(t, all, func(ids.Volume, []ids.Node) bool { return true })
	want := map[ids.Volume][]ids.Node{0: {1, 2, 3, 4, 5}, down: {4, 5, 6, 7, 8}, used: {1, 2, 3, 6, 7}, idle: {1, 2, 3, 6, 8}}
	placeAll(t, f.ctx, n1, want)
	awaitPlaced(t, all, func(v ids.Volume, voters []ids.Node) bool { return slices.Equal(voters, want[v]) })
	for _, v := range []ids.Volume{down, used} {
		keepLocked(t, f.ctx, f.node[8], v, "lock")
	}
	f.stop(4, 5, 6, 7, 8)

	const job = 77
	awaitFence(t, f.ctx, n1, 8, job)
	if records, err := n1.state.View().Objects(state.FenceObject); err != nil || len(records) != 1 {
		t.Fatalf("%d records of missed fences: %v", len(records), err)
	}
	for v, want := range map[ids.Volume]bool{0: true, used: true, idle: false} {
		if hasFence(t, f.ctx, n1, v, 8, job) != want {
			t.Errorf("volume %d has the fence: %v", v, !want)
		}
	}
	put(t, f.ctx, n1, used, "meanwhile", "content")

	f.start(4, 5, 6, 7)
	put(t, f.ctx, n1, down, "after", "content")
	if !hasFence(t, f.ctx, n1, down, 8, job) {
		t.Error("the volume has accepted a change before the fence")
	}
	testenv.Await(t, "the record is deleted", func() bool {
		records, err := n1.state.View().Objects(state.FenceObject)
		return err == nil && len(records) == 0
	})
}

// keepLocked makes a node keep its session with a volume.
func keepLocked(t *testing.T, ctx context.Context, n *Node, v ids.Volume, name string) {
	t.Helper()
	e, o, err := n.fs.tree.Create(ctx, vfs.Request{}, v.Root(), name, 0o644, syscall.O_RDWR)
	if err == nil {
		err = n.fs.tree.SetLock(ctx, vfs.Request{}, e.Attr.Ino, o.Handle, meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 10, Type: syscall.F_WRLCK}, false)
	}
	if err == nil {
		err = n.fs.tree.Settle(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
}
