package node

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
)

// has counts the blocks that a volume names and a node has.
func has(t *testing.T, n *Node, v ids.Volume) (have, of int) {
	t.Helper()
	if err := n.replicas.WalkBlocks(func(w ids.Volume, b ids.BlockName) bool {
		if w == v {
			if of++; n.store.segments.Has(b) {
				have++
			}
		}
		return true
	}); err != nil {
		t.Fatal(err)
	}
	return have, of
}

// A guest has the files, keeps none of their contents, and votes beside two nodes that do; so either of these may die.
func TestGuest(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, _, stop2 := join(t, ctx, n1, state.RoleStore)
	settled(t, n2, 2)
	g, _, stop := joinWith(t, ctx, n1, state.RoleStore, state.AsComputeOnly(nil))
	settled(t, g, 3)
	awaitVoters(t, g, 1, 2, 3)
	put(t, ctx, g, 0, "from the guest", strings.Repeat("x", blockSized))
	put(t, ctx, n1, 0, "from another", strings.Repeat("y", blockSized))
	holds(t, g, 0, 2)
	testenv.Await(t, "the guest knows of both blocks", func() bool { _, of := has(t, g, 0); return of == 2 })
	if have, _ := has(t, g, 0); have != 0 {
		t.Errorf("the guest has %d of 2 blocks", have)
	}
	if got := g.tracker.Running(); !slices.Equal(got, []ids.Node{1, 2, 3}) {
		t.Errorf("%v run commands", got)
	}
	stop2()
	testenv.Await(t, "the guest and n1 go on", func() bool {
		return !n1.gossip.IsAlive(2) && !g.gossip.IsAlive(2) && n1.layout.Witnessed() && g.layout.Witnessed()
	})
	put(t, ctx, g, 0, "with one disk", strings.Repeat("z", blockSized))
	stop()
	testenv.Await(t, "the guest is known to be off", func() bool { return !n1.gossip.IsAlive(3) })
	for _, c := range n1.monitor.Conditions() {
		if c.Subject == "n3" {
			t.Errorf("a guest that is off: %v", c)
		}
	}
}

// A volume's blocks are on as many nodes as was set for it; when one of these is silent for long, another takes its part.
func TestVolumeCopies(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n1.tracker.Grace = 2 * time.Second
	n2, _, _ := join(t, ctx, n1, state.RoleStore, func(n *Node) { n.tracker.Grace = 2 * time.Second }) // whichever of the two leads
	n3, _, stop3 := join(t, ctx, n1, state.RoleStore)
	nodes := map[ids.Node]*Node{1: n1, 2: n2, 3: n3}
	for _, n := range nodes {
		settled(t, n, 3)
	}
	v := addVolume(t, ctx, n1, "v")
	copies := func(want int) func() bool {
		return func() bool {
			placed := 0
			if err := n1.replicas.WalkBlocks(func(w ids.Volume, b ids.BlockName) bool {
				holders := n1.layout.Map().Of(v, b)
				right := w == v && len(holders) == want && !slices.ContainsFunc(holders, func(id ids.Node) bool { return nodes[id] == nil })
				for id, n := range nodes {
					// A slow put adds a copy. The writer keeps it under its write lease, and others for a minute.
					has := n.store.segments.Has(b)
					right = right && (has == slices.Contains(holders, id) || has && n == n1)
				}
				if right {
					placed++
				}
				return true
			}); err != nil {
				t.Fatal(err)
			}
			return placed == 20
		}
	}
	set := func(c int) {
		t.Helper()
		if err := n1.fs.volumes.Update(asRoot(ctx, n1), v, func(s *catalog.VolumeSettings) { s.Copies = c }); err != nil {
			t.Fatal(err)
		}
		testenv.Await(t, "all nodes know the placement", func() bool {
			for _, n := range nodes {
				if n.catalog.Placement() == nil || n.layout.Map().Copies(v) != c {
					return false
				}
			}
			return true
		})
	}
	set(2)
	for i := range 20 {
		put(t, ctx, n1, v, string(rune('a'+i)), strings.Repeat(string(rune('a'+i)), blockSized))
	}
	testenv.AwaitWithin(t, 2*time.Minute, "two nodes have each block", copies(2))
	set(3)
	testenv.Await(t, "three nodes have each block", copies(3))
	set(1)
	put(t, ctx, n2, 0, "in the root volume", strings.Repeat("r", blockSized))
	testenv.Await(t, "all have what is in the root volume", func() bool {
		for _, n := range nodes {
			if have, of := has(t, n, 0); have != 1 || of != 1 {
				return false
			}
		}
		return true
	})
	set(2)
	stop3()
	delete(nodes, 3)
	testenv.Await(t, "the two that are left have each block", copies(2))
}

// Two copies are in two failure domains. When a node is lost the other one of its domain takes its part; so
// every block is left when the whole domain is lost.
func TestFailureDomains(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	in := func(domain string) map[string]string { return map[string]string{"failure-domain": domain} }
	hasty := func(n *Node) { n.tracker.Grace = 2 * time.Second }
	cfg := config(t)
	cfg.Labels = in("attic")
	if err := Found(cfg); err != nil {
		t.Fatal(err)
	}
	n1, _ := start(t, cfg, hasty)
	settled(t, n1, 1)
	n2, _, _ := joinWith(t, ctx, n1, state.RoleStore, in("attic"), hasty)
	n3, _, _ := joinWith(t, ctx, n1, state.RoleStore, in("cellar"), hasty)
	n4, _, stop4 := joinWith(t, ctx, n1, state.RoleStore, in("cellar"), hasty)
	all := []*Node{n1, n2, n3, n4}
	for _, n := range all {
		settled(t, n, 4)
	}
	if err := n1.fs.volumes.Update(asRoot(ctx, n1), 0, func(s *catalog.VolumeSettings) { s.Copies = 2 }); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "all nodes know the placement", func() bool {
		return !slices.ContainsFunc(all, func(n *Node) bool {
			return n.catalog.Placement() == nil || n.layout.Map().Copies(0) != 2 || len(n.layout.Map().Keepers()) != 4
		})
	})
	const blocks = 40 // by chance each third one would have both copies in one domain
	for i := range blocks {
		put(t, ctx, n1, 0, fmt.Sprint(i), strings.Repeat(fmt.Sprintf("%4d", i), blockSized/4))
	}
	each := func(nodes ...*Node) func() bool { // block is on one of these
		return func() bool {
			kept := 0
			if err := n1.replicas.WalkBlocks(func(_ ids.Volume, b ids.BlockName) bool {
				if slices.ContainsFunc(nodes, func(n *Node) bool { return n.store.segments.Has(b) }) {
					kept++
				}
				return true
			}); err != nil {
				t.Fatal(err)
			}
			return kept == blocks
		}
	}
	testenv.Await(t, "each block is in the attic", each(n1, n2))
	testenv.Await(t, "each block is in the cellar", each(n3, n4))
	if each(n3)() {
		t.Fatal("n4 keeps nothing of its own")
	}
	stop4()
	testenv.Await(t, "each block is in the cellar again", each(n3))
}

// What was set for a volume survives what others set at the same time, and goes with the volume.
func TestSetVolume(t *testing.T) {
	t.Parallel()
	n, _ := founded(t)
	ctx := asRoot(t.Context(), n)
	v := addVolume(t, ctx, n, "v")
	for _, name := range []string{"w", "x", "y", "z"} {
		addVolume(t, ctx, n, name)
	}
	done := make(chan error)
	for i := range 5 {
		go func() {
			done <- n.fs.volumes.Update(ctx, v+ids.Volume(i), func(s *catalog.VolumeSettings) { s.Quota = uint64(i + 1) })
		}()
	}
	for range 5 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	if err := n.fs.volumes.Update(ctx, v, func(s *catalog.VolumeSettings) { s.Copies = 2 }); err != nil {
		t.Error(err)
	}
	for _, step := range []struct {
		offline, session *bool
		refused          bool
	}{{new(true), new(true), true}, {nil, new(true), false}, {new(true), nil, true}, {new(true), new(false), false}, {nil, new(true), true}} {
		req := &api.SetVolumeRequest{Name: "v", Offline: step.offline, Session: step.session}
		if _, err := n.fs.volumes.Set(ctx, req); errs.Has(err, errs.Invalid) != step.refused {
			t.Errorf("set %v: %v", req, err)
		}
	}
	if err := n.catalog.Refresh(); err != nil {
		t.Fatal(err)
	}
	got := map[ids.Volume]catalog.VolumeSettings{}
	for _, x := range n.catalog.AllVolumes() {
		if x.Settings != nil {
			got[x.ID] = n.catalog.Settings(x.ID)
		}
	}
	want := map[ids.Volume]catalog.VolumeSettings{}
	for i := range ids.Volume(5) {
		want[v+i] = catalog.VolumeSettings{ID: v + i, Quota: uint64(i + 1)}
	}
	want[v] = catalog.VolumeSettings{ID: v, Quota: 1, Copies: 2, Offline: true}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%v is set, want %v", got, want)
	}
}
