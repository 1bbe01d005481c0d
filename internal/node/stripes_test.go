package node

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node/catalog"
	"github.com/unum-os/unum/internal/node/offline"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/erasure"
)

// convertToStripes sets 2+1 on volumes, and waits until no node has a copy of their blocks.
func convertToStripes(t *testing.T, ctx context.Context, nodes []*Node, volumes ...ids.Volume) {
	t.Helper()
	for _, n := range nodes {
		settled(t, n, len(nodes))
		if _, err := n.replicas.SyncAll(ctx); err != nil { // or the blocks would count as young
			t.Fatal(err)
		}
	}
	for _, v := range volumes {
		if err := nodes[0].fs.volumes.Update(asRoot(ctx, nil), v, func(s *catalog.VolumeSettings) { s.EC = erasure.Layout{K: 2, M: 1} }); err != nil {
			t.Fatal(err)
		}
	}
	var wg sync.WaitGroup
	for _, n := range nodes {
		done := func() bool {
			return !slices.ContainsFunc(volumes, func(v ids.Volume) bool {
				copies, _ := has(t, n, v)
				return copies > 0 || n.fs.blocks.Unconverted(v, erasure.Layout{K: 2, M: 1}) > 0
			})
		}
		wg.Go(func() {
			for !done() && clock.Sleep(ctx, 100*time.Millisecond) {
				n.fs.blocks.Freed(1 << 30)
				n.fs.blocks.Reclaim(ctx, done) // hurries the collection
			}
		})
	}
	if wg.Wait(); ctx.Err() != nil {
		t.Fatal("the copies were not replaced in time")
	}
}

// TestStripes loses one shard, and then too many, and exports the rest from two data directories.
func TestStripes(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	n1, cfg := founded(t)
	n2, cfg2, stop2 := join(t, ctx, n1, state.RoleStore)
	n3, cfg3, stop3 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	lost, kept := strings.Repeat("lost ", 40_000), strings.Repeat("kept ", 40_000)
	put(t, ctx, n1, 0, "lost", lost)
	put(t, ctx, n1, 0, "kept", kept)
	convertToStripes(t, ctx, []*Node{n1, n2, n3}, 0)
	shard := func(n *Node) [32]byte {
		return erasure.Kind{Form: 2, Row: erasure.Row(n.id)}.Name(block.NameOf(n.fs.key, []byte(lost)))
	}
	if got := runFsck(t, ctx, n1, &api.CheckRequest{Read: true}); got != "" {
		t.Errorf("healthy stripes: %s", got)
	}
	n2.fs.segments.Forget(shard(n2))
	if got := runFsck(t, ctx, n1, &api.CheckRequest{Repair: true}); strings.Contains(got, "left:") {
		t.Errorf("without one shard: %s", got)
	}
	testenv.Await(t, "the shard is rebuilt", func() bool { return n2.fs.segments.Has(shard(n2)) })
	n1.fs.segments.Forget(shard(n1))
	n3.fs.segments.Forget(shard(n3))
	want := "left: " + filepath.Join(cfg.Mount, "lost") + ": 200000 bytes of it are lost"
	if got := runFsck(t, ctx, n1, &api.CheckRequest{}); !strings.HasPrefix(got, want) || strings.Contains(got, "\n") {
		t.Errorf("without two shards: %s", got)
	}
	if got, err := n1.fs.blocks.Get(ctx, block.NameOf(n1.fs.key, []byte(kept))); err != nil || string(got) != kept {
		t.Errorf("the other file: %v", err)
	}

	stop2()
	stop3()
	o, err := offline.Open(cfg2.Dir)
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	var b bytes.Buffer
	if err := cmp.Or(o.AddBlocks(cfg3.Dir), o.Export(ctx, &b, "root", "", func(string) {})); err != nil || !strings.Contains(b.String(), kept) {
		t.Errorf("the export lacks the other file: %v", err)
	}
}

// TestReleasesConvertToStripes adds two nodes to the data directory of each release, and reads everything from shards.
func TestReleasesConvertToStripes(t *testing.T) {
	if os.Getenv("UNUM_TORTURE") == "" {
		t.Skip("a long run: with UNUM_TORTURE=1")
	}
	t.Parallel()
	lists, _ := filepath.Glob("testdata/*.txt")
	for _, list := range lists {
		t.Run(filepath.Base(list), func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
			defer cancel()
			cfg := config(t)
			want, err := os.ReadFile(list)
			if err = cmp.Or(err, unpack(strings.TrimSuffix(list, ".txt")+".tar.gz", cfg.Dir)); err != nil {
				t.Fatal(err)
			}
			n1, _ := start(t, cfg)
			testenv.Await(t, "the node has its new address", func() bool { return n1.fs.tree.Ready() && n1.catalog.Known()[n1.id].Addr == cfg.Addr })
			n2, _, _ := join(t, ctx, n1, state.RoleStore)
			n3, _, stop3 := join(t, ctx, n1, state.RoleStore)
			awaitVoters(t, n1, n1.id, n2.id, n3.id)
			var volumes []ids.Volume
			for _, v := range n1.catalog.AllVolumes() {
				volumes = append(volumes, v.ID)
			}
			convertToStripes(t, ctx, []*Node{n1, n2, n3}, volumes...)
			if got := runFsck(t, ctx, n1, &api.CheckRequest{Read: true, Volumes: []string{"root"}}); got != "" { // includes the snapshot
				t.Error(got)
			}
			stop3()
			got, err := listing(ctx, n2.fs.tree, ids.RootInode, "")
			slices.Sort(got)
			if _, blocks := has(t, n2, 0); err != nil || blocks == 0 || strings.Join(got, "") != string(want) {
				t.Errorf("%v; %d blocks; the tree is\n%swant\n%s", err, blocks, strings.Join(got, ""), want)
			}
		})
	}
}
