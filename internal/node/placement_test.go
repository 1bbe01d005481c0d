package node

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/health"
)

// placedVolumes lists the volumes, without a root volume that is to stay on every node.
func placedVolumes(n *Node) []state.Volume {
	all := n.catalog.AllVolumes()
	servers := slices.DeleteFunc(slices.Clone(n.catalog.Members()), func(m state.Member) bool { return m.Role == state.RoleClient })
	if len(servers) <= 3 && len(all[0].Placement.Planned()) == 0 {
		return all[1:]
	}
	return all
}

// awaitPlaced waits until no move is left, ok accepts every volume's voters, and these nodes have exactly their replicas.
func awaitPlaced(t *testing.T, nodes []*Node, ok func(v ids.Volume, voters []ids.Node) bool) {
	t.Helper()
	why := ""
	defer func() {
		if t.Failed() {
			t.Log(why)
		}
	}()
	testenv.Await(t, "the volumes are placed", func() bool {
		for _, n := range nodes {
			for _, v := range placedVolumes(nodes[0]) {
				x, _ := n.replicas.Record(v.ID)
				p, g := &v.Placement, n.replicas.Host().Group(v.ID.Group())
				why = fmt.Sprintf("%v has %+v, and a replica: %v", n.id, x, g != nil)
				if x.Placement.Epoch != p.Epoch || p.Everywhere() || p.Target != nil || !ok(v.ID, p.Voters) ||
					(g != nil) != p.Keeps(n.id) || g != nil && !slices.Equal(g.Status().Voters, p.Voters) {
					return false
				}
			}
		}
		return true
	})
}

func (f *fleet) nodes(list ...ids.Node) (out []*Node) {
	for _, p := range list {
		out = append(out, f.node[p])
	}
	return out
}

// placesVolumes waits until the cluster has the rules that place new volumes.
func placesVolumes(t *testing.T, n *Node) {
	testenv.Await(t, "the cluster has the current rules", func() bool {
		info, err := n.state.View().Info()
		return err == nil && info.Rules == state.Rules
	})
}

// hasFiles checks that a node's next view of a volume has these files.
func hasFiles(t *testing.T, ctx context.Context, n *Node, v ids.Volume, names ...string) {
	t.Helper()
	err := n.replicas.Sync(ctx, v)
	if err == nil {
		err = n.replicas.View(v, func(now meta.View) error {
			for _, name := range names {
				if _, err := now.Lookup(v.Root(), name); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err != nil {
		t.Fatalf("volume %d on %v: %v", v, n.id, err)
	}
}

// A node misses that its replicas move away. It returns, and gets its share again.
func TestVolumesMoveAndReturn(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[1], 1, 2, 3)
	placesVolumes(t, f.node[1])
	volumes := []ids.Volume{0, f.volume(1, "a"), f.volume(1, "b"), f.volume(1, "c")}
	for _, v := range volumes {
		put(t, f.ctx, f.node[4], v, "before", "content")
	}
	even := func(ids.Volume, []ids.Node) bool {
		loads := map[ids.Node]int{}
		for _, v := range f.node[1].catalog.AllVolumes() {
			for _, n := range v.Placement.Voters {
				loads[n]++
			}
		}
		return maps.Equal(loads, map[ids.Node]int{1: 3, 2: 3, 3: 3, 4: 3})
	}
	awaitPlaced(t, f.nodes(1, 2, 3, 4), even)
	f.stop(4)
	for _, p := range []ids.Node{1, 2, 3} {
		f.node[p].tracker.Grace = 2 * time.Second
	}
	awaitPlaced(t, f.nodes(1, 2, 3), func(_ ids.Volume, voters []ids.Node) bool { return slices.Equal(voters, []ids.Node{1, 2, 3}) })
	for _, v := range volumes {
		put(t, f.ctx, f.node[1], v, "meanwhile", "content")
	}
	f.start(4)
	awaitPlaced(t, f.nodes(1, 2, 3, 4), even)
	for _, v := range volumes {
		put(t, f.ctx, f.node[4], v, "after", "content")
		for _, n := range f.node {
			hasFiles(t, f.ctx, n, v, "before", "meanwhile", "after")
		}
	}
}

// One volume loses its majority while the cluster state keeps its own.
func TestVolumeWithoutMajorityHarmsNoOther(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[1], 1, 2, 3, 4, 5)
	n6, cfg, stop := join(t, f.ctx, f.node[1], state.RoleStore)
	f.node[6], f.cfg[6], f.halt[6] = n6, cfg, stop
	n1 := f.node[1]
	settled(t, n1, 6)
	placesVolumes(t, n1)
	sound, down := f.volume(1, "sound"), f.volume(1, "down")
	place(t, f.ctx, n1, down, 2, 3, 4, 5, 6)
	awaitPlaced(t, f.nodes(1, 2, 3, 4, 5, 6), func(v ids.Volume, voters []ids.Node) bool { return (voters[0] == 1) == (v != down) })
	put(t, f.ctx, n1, down, "before", "content")
	hasFiles(t, f.ctx, f.node[2], down, "before")
	collectSound := shareBlocks(t, f.ctx, n1, sound, down)
	f.stop(4, 5, 6)
	collectSound()

	testenv.Await(t, "n1 reports the one volume", func() bool {
		cs := slices.DeleteFunc(n1.monitor.Conditions(), func(c health.Condition) bool { return c.Code != health.NoQuorum })
		return len(cs) == 1 && strings.Contains(cs[0].Text, "volume down")
	})
	put(t, f.ctx, n1, sound, "meanwhile", "content")
	hasFiles(t, f.ctx, n1, f.volume(1, "new"))
	if err := n1.leaver.Remove(f.ctx, 6, false); !errs.Has(err, errs.NoQuorum) {
		t.Fatalf("the removal of a voter that the volume needs: %v", err)
	}
	if r, err := f.recover(1, true, "n4", "n5", "n6"); err != nil || len(r.LostVolumes) > 0 {
		t.Fatalf("%v, %v", r, err)
	}
	awaitPlaced(t, f.nodes(1, 2, 3), func(_ ids.Volume, voters []ids.Node) bool { return slices.Equal(voters, []ids.Node{1, 2, 3}) })
	hasFiles(t, f.ctx, n1, down, "before")
}

// place begins a volume's move.
func place(t *testing.T, ctx context.Context, n *Node, v ids.Volume, target ...ids.Node) {
	t.Helper()
	placeAll(t, ctx, n, map[ids.Volume][]ids.Node{v: target})
}

// placeAll begins moves with one command, so that the planner sees no imbalance in between.
func placeAll(t *testing.T, ctx context.Context, n *Node, targets map[ids.Volume][]ids.Node) {
	t.Helper()
	var changes []state.Placing
	for v, target := range targets {
		x, err := n.replicas.Placement(ctx, v)
		if err != nil {
			t.Fatal(err)
		}
		changes = append(changes, state.Placing{Volume: v, Epoch: x.Placement.Epoch, Target: target})
	}
	if _, err := n.state.Do(ctx, state.PlacingCommand(changes...)); err != nil {
		t.Fatal(err)
	}
}

func TestNewVolumeAvoidsMaintenance(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore, state.RoleStore)
	n1 := f.node[1]
	awaitPlaced(t, f.nodes(1, 2, 3, 4), func(_ ids.Volume, voters []ids.Node) bool { return !slices.Contains(voters, 4) })
	mark := &state.Put{Key: catalog.MaintenanceKey(4), Value: []byte(time.Now().Add(time.Hour).Format(time.RFC3339))}
	if _, err := n1.callers.Do(f.ctx, state.Command{Put: mark}); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "a new volume avoids n4, which has no other", func() bool { return slices.Equal(n1.replicas.PlaceNew(), []ids.Node{1, 2, 3}) })
}

// Volumes that one node creates at the same time all get the same voters. The planner evens them out.
func TestNewVolumesAreBalanced(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore, state.RoleStore)
	n1, all := f.node[1], f.nodes(1, 2, 3, 4)
	awaitPlaced(t, all, func(ids.Volume, []ids.Node) bool { return true })
	const volumes = 24 // enough that some plans are only for the new ones
	for i := 1; i < volumes; i++ {
		addVolume(t, f.ctx, n1, fmt.Sprint("v", i))
	}
	each := volumes * 3 / 4
	awaitPlaced(t, all, func(ids.Volume, []ids.Node) bool {
		return maps.Equal(n1.replicas.Census().Planned, map[ids.Node]int{1: each, 2: each, 3: each, 4: each})
	})
}

// A volume moves from node to node. After each step of a move, the power fails on one of the nodes involved, or on all.
func TestPowerFailsDuringMoves(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	t.Run("root", func(t *testing.T) { powerFailsDuringMoves(t, true) })
	t.Run("other", func(t *testing.T) { powerFailsDuringMoves(t, false) })
}

func powerFailsDuringMoves(t *testing.T, root bool) {
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	roomy := func() *box { b := newBox(t); b.disk.SetSize(256 << 20); return b } // beyond the reserve
	boxes := []*box{roomy()}
	if err := Found(boxes[0].cfg); err != nil {
		t.Fatal(err)
	}
	boot := func(b *box) { b.boot().tracker.Grace = time.Minute } // only the test moves the volume
	boot(boxes[0])
	settled(t, boxes[0].node(), 1)
	for range 3 {
		b := roomy()
		token, err := boxes[0].node().callers.NewToken(asRoot(ctx, nil), 1, 0, 0)
		if err == nil {
			err = Join(ctx, b.cfg, boxes[0].cfg.Addr, token)
		}
		if err != nil {
			t.Fatal(err)
		}
		boot(b)
		boxes = append(boxes, b)
	}
	converged(t, "joining", boxes)
	node := func(p ids.Node) *Node { return boxes[p-1].node() }
	placesVolumes(t, node(1))
	v := ids.Volume(0)
	if !root {
		v = addVolume(t, ctx, node(1), "v")
		awaitPlaced(t, []*Node{node(1), node(2), node(3), node(4)}, func(x ids.Volume, voters []ids.Node) bool { return slices.Contains(voters, 4) == (x == v) })
	}
	placement := func(p ids.Node) state.Placement { x, _ := node(p).replicas.Record(v); return x.Placement }
	status := func(p ids.Node) (voters, learners []ids.Node) {
		if g := node(p).replicas.Host().Group(v.Group()); g != nil {
			return g.Status().Voters, g.Status().Learners
		}
		return nil, nil
	}
	var from, to, stays ids.Node
	votes := func(p ids.Node) bool { voters, _ := status(stays); return slices.Contains(voters, p) }
	steps := []func() bool{
		func() bool { return true },
		func() bool { return node(to).replicas.Host().Group(v.Group()) != nil },
		func() bool { _, learners := status(stays); return slices.Contains(learners, to) || votes(to) },
		func() bool { return node(to).replicas.Holds(v) },
		func() bool { return votes(to) },
		func() bool { return !votes(from) },
		func() bool { p := placement(from); return !p.Lists(from) },
		func() bool { return node(from).replicas.Host().Group(v.Group()) == nil },
	}
	var files []string
	for round := range testenv.Pick(1, 1, 12) * len(steps) {
		voters := placement(1).Voters
		target := slices.DeleteFunc([]ids.Node{1, 2, 3, 4}, func(p ids.Node) bool { return slices.Contains(voters, p) })
		i := rng.IntN(3)
		if !root { // the planner would not leave n4 without a replica
			i = rng.IntN(2)
		}
		from, to, stays = voters[i], target[0], voters[(i+1)%3]
		target = slices.Sorted(slices.Values(append(slices.Delete(slices.Clone(voters), i, i+1), to)))
		files = append(files, fmt.Sprint("round", round))
		put(t, ctx, node(to), v, files[round], "content")
		place(t, ctx, node(from), v, target...)
		for step := steps[round%len(steps)]; !step(); time.Sleep(time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatalf("round %d: the move does not reach its step", round)
			}
		}
		victims := [][]ids.Node{{from}, {to}, {stays}, {1, 2, 3, 4}}[rng.IntN(4)]
		t.Logf("round %d: from %v to %v; the power fails on %v", round, from, to, victims)
		for _, p := range victims {
			boxes[p-1].cur.off.Store(true)
		}
		for _, p := range victims {
			boxes[p-1].lose(rng.Uint64(), nil)
		}
		for _, p := range victims {
			boot(boxes[p-1])
		}
		if err := node(1).catalog.Sync(ctx); err != nil {
			t.Fatal(err)
		}
		awaitPlaced(t, []*Node{node(1), node(2), node(3), node(4)}, func(x ids.Volume, voters []ids.Node) bool { return x != v || slices.Equal(voters, target) })
		for p := range ids.Node(4) {
			hasFiles(t, ctx, node(p+1), v, files...)
		}
	}
}

// foundWithOlderRules starts the first node of a cluster that keeps its first rules until declareVersion.
func foundWithOlderRules(t *testing.T, ctx context.Context) *Node {
	cfg := config(t)
	if err := Found(cfg); err != nil {
		t.Fatal(err)
	}
	n1, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	running, stop := context.WithCancelCause(t.Context())
	n1.end = stop
	omitted := []string{"mount", "manager", "idmap", "observer", "discovery", "finalize"} // the last would declare the rules
	ended := make(chan error, 1)
	go func() {
		ended <- n1.run(running, stop, slices.DeleteFunc(n1.parts(), func(p part) bool { return slices.Contains(omitted, p.name) }))
	}()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	if err := n1.finishFounding(ctx); err != nil {
		t.Fatal(err)
	}
	settled(t, n1, 1)
	return n1
}

// A volume of a cluster with the first rules is on every node, and after the conversion only on its voters.
func TestOlderVolumeShedsItsLearners(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	n1 := foundWithOlderRules(t, ctx)
	nodes := []*Node{n1}
	for range 3 {
		n, _, _ := join(t, ctx, n1, state.RoleStore)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		holds(t, n, 0, 0)
	}
	if x, _ := n1.catalog.Volume(0); x.Placement.Epoch != 0 || !x.Placement.Everywhere() {
		t.Fatalf("the volume is placed under the older rules: %+v", x.Placement)
	}
	declareVersion(t, n1, clusterversion.Newest)
	awaitPlaced(t, nodes, func(_ ids.Volume, voters []ids.Node) bool { return len(voters) == 3 })
	put(t, ctx, n1, 0, "new", "content")
	for _, n := range nodes {
		hasFiles(t, ctx, n, 0, "new")
	}
}
