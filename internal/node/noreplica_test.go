package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/backup/salvage"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/health"
)

func TestComputeNodeHasNoReplicas(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	n1, ctx := f.node[1], f.ctx
	placesVolumes(t, n1)
	v := f.volume(1, "v")
	n2, _, _ := joinWith(t, ctx, n1, state.RoleStore, state.AsComputeOnly(nil))
	settled(t, n2, 2)
	for i := range 5 { // each view must be newer than the shared one before it
		put(t, ctx, []*Node{n1, n2}[i%2], v, fmt.Sprint(i), "content")
		hasFiles(t, ctx, n2, v, fmt.Sprint(i))
	}
	if _, err := n2.fs.volumes.Snapshot(ctx, &api.SnapshotRequest{Volume: "v", Name: "s"}); err != nil {
		t.Fatal(err)
	}
	if r, err := n2.fs.volumes.Compare(ctx, &api.CompareRequest{Volume: "v", Snapshot: "s", Since: "s"}); err != nil || r.Differs {
		t.Fatalf("%v, %v", r, err)
	}
	list, err := n2.fs.volumes.List(ctx, &api.ListVolumesRequest{})
	if x := list.GetVolumes()[1]; err != nil || x.Files != 5 || x.Leader != 1 || !slices.Equal(x.Voters, []uint64{1}) {
		t.Fatalf("%v, %v", list, err)
	}
	if !n2.replicas.Sessionless(ctx, 9) || n2.replicas.Sessionless(ctx, 1) {
		t.Error("n9 has a session, or n1 has none")
	}
	if !n2.replicas.FenceJob(ctx, 9, 77, 1) {
		t.Error("an absent node's job is not fenced")
	}
	for v, want := range map[ids.Volume]bool{0: true, v: false} { // n9 has no session with the second
		if err := n1.replicas.View(v, func(now meta.View) error {
			if fences, err := now.Fences(9); err != nil || fences.Has(77, 1) != want {
				return fmt.Errorf("volume %d has the fences %+v: %w", v, fences, err)
			}
			return nil
		}); err != nil {
			t.Error(err)
		}
	}
	if groups := n2.replicas.Host().Groups(); len(groups) != 2 {
		t.Errorf("n2 has the groups %v", groups)
	}

	brief := f.volume(1, "brief")
	hasFiles(t, ctx, n2, brief)
	if _, err := n2.fs.volumes.Delete(ctx, &api.DeleteVolumeRequest{Name: "brief"}); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "n2 finds the volume deleted", func() bool {
		return errs.Has(n2.replicas.View(brief, func(meta.View) error { return nil }), errs.NotFound)
	})
	f.stop(1)
	testenv.Await(t, "n2 finds the volume out of reach", func() bool {
		err := n2.replicas.View(v, func(now meta.View) error { _, err := now.Lookup(v.Root(), "0"); return err })
		if err != nil && !errs.Has(err, errs.Unavailable) {
			t.Fatal(err)
		}
		return err != nil
	})
}

func TestExportFindsTheReplica(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t)
	placesVolumes(t, f.node[1])
	v := f.volume(1, "v")
	put(t, f.ctx, f.node[1], v, "the-file", "content")
	n2, cfg, stop := joinWith(t, f.ctx, f.node[1], state.RoleStore, state.AsComputeOnly(nil))
	hasFiles(t, f.ctx, n2, v, "the-file")
	stop()
	f.stop(1)
	dir, err := salvage.Open(cfg.Dir)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	var out strings.Builder
	omitted := func(path string) { t.Errorf("%s is left out", path) }
	if err := dir.Export(f.ctx, &out, "v", "", omitted); !errs.Has(err, errs.NotFound) || !strings.Contains(err.Error(), "one of n1") || out.Len() > 0 {
		t.Fatalf("without a replica: %d bytes, %v", out.Len(), err)
	}
	if err := dir.AddBlocks(f.cfg[1].Dir); err != nil {
		t.Fatal(err)
	}
	if err := dir.Export(f.ctx, &out, "v", "", omitted); err != nil || !strings.Contains(out.String(), "the-file") {
		t.Fatalf("with n1's directory: %d bytes, %v", out.Len(), err)
	}
}

// The leader of the cluster state loses its replica of the root volume, and misses nothing.
func TestNodeWithoutRootReplica(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore, state.RoleStore)
	awaitPlaced(t, f.nodes(1, 2, 3, 4), func(ids.Volume, []ids.Node) bool { return true })
	put(t, f.ctx, f.node[1], 0, "before", bulk("before"))
	place(t, f.ctx, f.node[1], 0, 2, 3, 4)
	awaitPlaced(t, f.nodes(1, 2, 3, 4), func(_ ids.Volume, voters []ids.Node) bool { return voters[0] == 2 })
	f.stop(1)
	f.start(1)
	n1, ctx := f.node[1], f.ctx
	put(t, ctx, n1, 0, "after", "content")
	readsBulk(t, ctx, n1, 0, "before")
	hasFiles(t, ctx, n1, 0, "before", "after")
	if _, err := n1.fs.volumes.Snapshot(ctx, &api.SnapshotRequest{Volume: state.RootVolume, Name: "s"}); err != nil {
		t.Fatal(err)
	}
	tx, err := n1.store.tx.Begin(ctx, 0)
	if err != nil {
		t.Fatal(err)
	}
	tx.Close()
	testenv.Await(t, "n1 sees all sessions", func() bool { return len(n1.replicas.Present()) == 4 })
	testenv.Await(t, "n1 fences a job", func() bool { return n1.replicas.FenceJob(ctx, 9, 77, 1) })
	daemon, err := api.Over(func(ctx context.Context) (net.Conn, error) { return n1.ctl.Pipe(ctx, socket.Cred{}) })
	if err != nil {
		t.Fatal(err)
	}
	defer daemon.Close()
	facts, err := daemon.Reliability.Facts(ctx, &api.ReliabilityRequest{})
	if err != nil || !slices.Equal(facts.Volumes[0].Groups[2].Voters, []uint64{2, 3, 4}) {
		t.Errorf("unum reliability takes the volumes for %v: %v", facts.GetVolumes(), err)
	}
	if n1.replicas.Root() != nil {
		t.Error("n1 has a replica again")
	}

	f.stop(3, 4)
	testenv.Await(t, "n1 reports the root volume", func() bool {
		return slices.ContainsFunc(n1.monitor.Conditions(), func(c health.Condition) bool {
			return c.Code == health.NoQuorum && strings.Contains(c.Text, "the root volume")
		})
	})
	f.stop(1, 2)
	dir, err := salvage.Open(f.cfg[1].Dir)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	omitted := func(path string) { t.Errorf("%s is left out", path) }
	if err := dir.Export(ctx, &out, state.RootVolume, "", omitted); !errs.Has(err, errs.NotFound) || !strings.Contains(err.Error(), "one of n2 n3 n4") {
		t.Errorf("an export without a replica: %v", err)
	}
	if err := errors.Join(dir.AddBlocks(f.cfg[2].Dir), dir.Export(ctx, &out, state.RootVolume, "", omitted), dir.Close()); err != nil || !strings.Contains(out.String(), "after") {
		t.Errorf("with n2's directory: %d bytes, %v", out.Len(), err)
	}

	f.start(1, 2)
	if r, err := f.recover(1, true, "n3", "n4"); err != nil || len(r.LostVolumes) > 0 {
		t.Fatalf("%v, %v", r, err)
	}
	awaitPlaced(t, f.nodes(1, 2), func(_ ids.Volume, voters []ids.Node) bool { return slices.Equal(voters, []ids.Node{1, 2}) })
	hasFiles(t, ctx, f.node[1], 0, "before", "after")
}
