package node

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
)

// The survivor keeps a block for a volume of whose creation it has not heard. The recovery lists that volume as lost,
// so that no later volume gets its number and frees the block.
func TestRecoverListsUnknownVolumes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	n1 := f.node[1]
	awaitVoters(t, n1, 1, 2, 3)
	awaitPlaced(t, f.nodes(1, 2, 3), func(_ ids.Volume, voters []ids.Node) bool { return len(voters) == 3 })
	b, err := n1.store.blocks.Put(f.ctx, 2, []byte(bulk("unknown")))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "n1 has the block", func() bool { return n1.store.segments.Size(b) > 0 })
	f.stop(2, 3)
	waits, interrupted := make(chan struct{}), make(chan error)
	go func() { // like a creation that waits for a quorum
		interrupted <- n1.recovery.Exclude(f.ctx, func(ctx context.Context) error { close(waits); <-ctx.Done(); return ctx.Err() })
	}()
	<-waits
	plan, err := n1.recovery.Plan(f.ctx, []string{"n2", "n3"})
	if err == nil {
		err = plan.RescueState(f.ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	_, err = n1.fs.volumes.Create(f.ctx, &api.CreateVolumeRequest{Name: "early"})
	for _, err := range []error{err, <-interrupted} {
		if !errs.Has(err, errs.Busy) || !strings.Contains(err.Error(), "a recovery has not finished") {
			t.Errorf("a creation during the recovery: %v", err)
		}
	}
	for range 2 { // a repetition adds none
		r, err := f.recover(1, true, "n2", "n3")
		if err != nil || !slices.Equal(r.Volumes, []string{"root"}) || !slices.Equal(r.LostVolumes, []string{"unknown-1", "unknown-2"}) ||
			strings.Contains(strings.Join(r.Warnings, " "), "unclaimed-blocks") {
			t.Fatalf("%v, %v", r, err)
		}
	}
	later := f.volume(1, "later")
	put(t, f.ctx, n1, later, "file", bulk("file"))
	if kept := n1.store.segments.Size(b) > 0; later != 3 || !kept {
		t.Fatalf("the next volume has number %d; the block is kept: %v", later, kept)
	}
	if !testenv.Runs(testenv.Torture) { // the deletion first waits for the volume's leader
		return
	}
	if _, err := n1.fs.volumes.Delete(f.ctx, &api.DeleteVolumeRequest{Name: "unknown-2", Force: true}); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "the block is freed", func() bool {
		n1.store.blocks.Collector.Reclaim(f.ctx, func() bool { return false })
		return n1.store.segments.Size(b) == 0
	})
}

// A survivor without its claims cannot name the unknown volumes. A lost volume then stands for them all, under a
// name that is free.
func TestRecoverKeepsUnclaimedBlocks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[1], 1, 2, 3)
	if _, err := f.node[1].fs.volumes.Create(f.ctx, &api.CreateVolumeRequest{Name: "unclaimed-blocks"}); err != nil {
		t.Fatal(err)
	}
	awaitPlaced(t, f.nodes(1, 2, 3), func(_ ids.Volume, voters []ids.Node) bool { return len(voters) == 3 })
	b, err := f.node[1].store.blocks.Put(f.ctx, 2, []byte(bulk("unknown")))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "n1 has the block", func() bool { return f.node[1].store.segments.Size(b) > 0 })
	f.stop(1, 2, 3)
	if err := f.node[1].cfg.FS.RemoveAll(filepath.Join(f.cfg[1].Dir, datadir.DirClaims)); err != nil {
		t.Fatal(err)
	}
	f.start(1)
	n1 := f.node[1]
	for range 2 {
		r, err := f.recover(1, true, "n2", "n3")
		if err != nil || len(r.LostVolumes) > 0 || !strings.Contains(strings.Join(r.Warnings, " "), "delete --force unclaimed-blocks-2") {
			t.Fatalf("%v, %v", r, err)
		}
	}
	if all, err := n1.store.refs.List(f.ctx); err != nil || len(all) != 3 || n1.store.segments.Size(b) == 0 {
		t.Fatalf("a collection asks the volumes %v; the block has %d bytes: %v", all, n1.store.segments.Size(b), err)
	}
}

// The older rules have a limit on volumes that a test can reach.
func TestRecoverAtTheVolumeLimit(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx := asRoot(t.Context(), nil)
	n1 := foundWithOlderRules(t, ctx)
	_, _, stop2 := join(t, ctx, n1, state.RoleStore)
	_, _, stop3 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	settled(t, n1, 3)
	b, err := n1.store.blocks.Put(ctx, 300, []byte(bulk("unknown")))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "n1 has the block", func() bool { return n1.store.segments.Size(b) > 0 })
	stop2()
	stop3()
	req := &api.RecoverRequest{Lost: []string{"n2", "n3"}, Confirmed: true}
	if _, err := n1.recovery.Recover(ctx, req); !errs.Has(err, errs.NoSpace) || !strings.Contains(err.Error(), "recover n2 n3 --discard-unknown") || !n1.recovery.Unfinished() {
		t.Fatalf("without consent: %v", err)
	}
	req.DiscardUnknown = true
	r, err := n1.recovery.Recover(ctx, req)
	if err != nil || !strings.Contains(fmt.Sprint(r.Warnings), "will free the blocks") || n1.recovery.Unfinished() {
		t.Fatalf("%v, %v", r.GetWarnings(), err)
	}
	declareVersion(t, n1, clusterversion.Newest) // no files are served under the older rules
	put(t, ctx, n1, 0, "after", "content")
}

// A volume has moved to the lost nodes, and the survivor still has its replica. No version of the cluster state may
// show it as lost, because a backup on any node would skip it.
func TestRecoverableVolumeIsNeverLost(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	n1 := f.node[1]
	awaitVoters(t, n1, 1, 2, 3)
	placesVolumes(t, n1)
	v := f.volume(1, "v")
	awaitPlaced(t, f.nodes(1, 2, 3), func(_ ids.Volume, voters []ids.Node) bool { return len(voters) == 3 })
	put(t, f.ctx, n1, v, "file", "content")
	hasFiles(t, f.ctx, n1, v, "file")
	f.stop(2, 3)
	plan, err := n1.recovery.Plan(f.ctx, []string{"n2", "n3"})
	if err == nil {
		err = plan.RescueState(f.ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "the move is recorded", func() bool {
		x, _ := n1.catalog.Volume(v)
		_, err := n1.state.Do(f.ctx, state.PlacingCommand(state.Placing{Volume: v, Epoch: x.Placement.Epoch, Target: []ids.Node{2, 3}},
			state.Placing{Volume: v, Epoch: x.Placement.Epoch + 1, Term: 1, Index: 1}))
		return err == nil
	})
	done, lost := make(chan error, 1), false
	go func() { done <- plan.Run(f.ctx) }()
	for running := true; running; {
		changed, members := n1.catalog.Changed(), n1.catalog.Known() // before the volume, which may only be newer
		x, _ := n1.catalog.Volume(v)
		lost = lost || catalog.Lost(&x, members)
		select {
		case <-changed:
		case err = <-done:
			running = false
		}
	}
	if err != nil || lost {
		t.Fatalf("the volume seemed lost: %v; %v", lost, err)
	}
	hasFiles(t, f.ctx, n1, v, "file")
}

// A recovered cluster state may lack the record of a missed fence. A node that may not have heard of the fence gives up
// its sessions, also with the volumes that need no recovery.
func TestRecoveredStateStopsUninformedWriters(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	n1 := f.node[1]
	awaitVoters(t, n1, 1, 2, 3)
	v := f.volume(1, "v")
	awaitPlaced(t, f.nodes(1, 2, 3), func(_ ids.Volume, voters []ids.Node) bool { return len(voters) == 3 })
	e, o, err := n1.fs.tree.Create(f.ctx, vfs.Request{}, v.Root(), "file", 0o644, syscall.O_RDWR)
	if err != nil {
		t.Fatal(err)
	}
	defer n1.fs.tree.Release(e.Attr.Ino, o.Handle, 0, false)
	write := func() error {
		_, err := n1.fs.tree.Write(f.ctx, vfs.Request{}, e.Attr.Ino, o.Handle, 0, []byte("x"), vfs.WriteInfo{})
		if n1.fs.tree.Replied(vfs.OpWrite, e.Attr.Ino); err != nil {
			return err
		}
		return n1.fs.tree.Fsync(f.ctx, vfs.Request{}, e.Attr.Ino, o.Handle, false)
	}
	if err := write(); err != nil {
		t.Fatal(err)
	}
	f.stop(2, 3)
	testenv.Await(t, "the session with the root volume lapses", func() bool { return n1.fs.tree.Until() == 0 })
	n1.dropCaches(ids.RecordGroup)
	f.start(2, 3)
	put(t, f.ctx, f.node[2], v, "other", "content")
	if err := write(); !errs.Has(err, errs.IO) {
		t.Errorf("a write through the old handle: %v", err)
	}
}
