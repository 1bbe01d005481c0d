package node

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/backup/salvage"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/erasure"
)

// skipSettling lets a new leader change the placement at once.
func skipSettling(n *Node) { n.tracker.Started = n.tracker.Started.Add(-members.Settling) }

// convertToStripes sets 2+1 on volumes, and waits until no node has a copy of their blocks.
func convertToStripes(t *testing.T, ctx context.Context, nodes []*Node, volumes ...ids.Volume) {
	t.Helper()
	for _, n := range nodes {
		settled(t, n, len(nodes))
		for _, v := range volumes {
			if err := n.store.blocks.Journals.ReadJournal(ctx, v); err != nil { // or the blocks would count as young
				t.Fatal(err)
			}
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
				return copies > 0 || n.store.blocks.Converter.Unconverted(v, erasure.Layout{K: 2, M: 1}) > 0
			})
		}
		wg.Go(func() {
			for !done() && clock.Sleep(ctx, 100*time.Millisecond) {
				n.store.blocks.Collector.Reclaim(ctx, done) // hurries the collection
			}
		})
	}
	if wg.Wait(); ctx.Err() != nil {
		t.Fatal("the copies were not replaced in time")
	}
}

// TestStripes damages and loses one shard, and then too many. It exports the rest from two data directories.
func TestStripes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	cfg := config(t)
	if err := Found(cfg); err != nil {
		t.Fatal(err)
	}
	n1, _ := start(t, cfg, skipSettling)
	settled(t, n1, 1)
	n2, cfg2, stop2 := join(t, ctx, n1, state.RoleStore)
	n3, cfg3, stop3 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	lost, kept := strings.Repeat("lost ", blockSized/5), strings.Repeat("kept ", blockSized/5)
	put(t, ctx, n1, 0, "lost", lost)
	put(t, ctx, n1, 0, "kept", kept)
	convertToStripes(t, ctx, []*Node{n1, n2, n3}, 0)
	shard := func(n *Node) [32]byte {
		return erasure.Kind{Form: 2, Row: erasure.Row(n.id)}.Name(block.NameOf(n.key, []byte(lost)))
	}
	if got := runFsck(t, ctx, n1, &api.CheckRequest{Read: true}); got != "" {
		t.Errorf("healthy stripes: %s", got)
	}
	finds := func(req *api.CheckRequest, state, text string) {
		t.Helper()
		if got, want := runFsck(t, ctx, n1, req), state+": "+filepath.Join(cfg.Mount, "lost")+": "+text; got != want {
			t.Errorf("fsck says %q, want %q", got, want)
		}
	}
	miscompute := func(n *Node) { // the shard keeps a valid checksum
		b, err := n.store.segments.Get(shard(n), nil)
		if err != nil {
			t.Fatal(err)
		}
		b[100+n.id] ^= 1
		binary.LittleEndian.PutUint32(b[4:], crc32.Checksum(b[8:], crc32.MakeTable(crc32.Castagnoli)))
		n.store.segments.Forget(shard(n))
		if err := n.store.segments.Put(shard(n), b); err != nil {
			t.Fatal(err)
		}
	}
	behind := func() bool { return slices.ContainsFunc(n1.monitor.Status(ctx).Members, (*api.Member).GetBehind) }
	tooFew := fmt.Sprint(blockSized) + " bytes of it are lost, starting at byte 0: too few good shards remain"
	miscompute(n3)
	finds(&api.CheckRequest{Read: true}, "mended", "n3 (host) had no good shard of 1 of its blocks; they have been repaired")
	n2.store.segments.Forget(shard(n2))
	if got := runFsck(t, ctx, n1, &api.CheckRequest{Repair: true}); strings.Contains(got, "left:") {
		t.Errorf("without one shard: %s", got)
	}
	testenv.Await(t, "the shard is rebuilt", func() bool { return n2.store.segments.Has(shard(n2)) && !behind() })
	miscompute(n1)
	miscompute(n3)
	finds(&api.CheckRequest{Read: true}, "left", tooFew)
	n1.store.segments.Forget(shard(n1))
	n3.store.segments.Forget(shard(n3))
	n3.store.blocks.Inventory.Recheck() // as after a disk failure
	finds(&api.CheckRequest{}, "left", tooFew)
	testenv.Await(t, "the status shows that shards are missing", behind)
	if got, err := n1.store.blocks.Get(ctx, block.NameOf(n1.key, []byte(kept))); err != nil || string(got) != kept {
		t.Errorf("the other file: %v", err)
	}

	stop2()
	stop3()
	o, err := salvage.Open(cfg2.Dir)
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	var b bytes.Buffer
	if err := cmp.Or(o.AddBlocks(cfg3.Dir), o.Export(ctx, &b, "root", "", func(string) {})); err != nil || !strings.Contains(b.String(), kept) {
		t.Errorf("the export lacks the other file: %v", err)
	}
}

// A new layout promises nothing until the placement has it.
func TestBehindUntilLayoutIsPlaced(t *testing.T) {
	t.Parallel()
	ctx, cfg := t.Context(), config(t)
	if err := Found(cfg); err != nil {
		t.Fatal(err)
	}
	n, _ := start(t, cfg, func(n *Node) { n.tracker.Started = n.tracker.Started.Add(time.Hour) }) // it plans no placement
	settled(t, n, 1)
	behind := func() bool { return n.monitor.Status(ctx).Members[0].Behind }
	testenv.Await(t, "the node has all its blocks", func() bool { return !behind() })
	if err := n.fs.volumes.Update(asRoot(ctx, nil), 0, func(s *catalog.VolumeSettings) { s.EC = erasure.Layout{K: 2, M: 1} }); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "the node counts as behind", behind)
}

// TestReleasesConvertToStripes adds two nodes to the data directory of each release, and reads everything from shards.
func TestReleasesConvertToStripes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	t.Parallel()
	lists, _ := filepath.Glob("testdata/*.txt")
	for _, list := range lists {
		t.Run(filepath.Base(list), func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
			defer cancel()
			cfg := config(t)
			want, err := os.ReadFile(list)
			if err = cmp.Or(err, unpack(disk.Real, strings.TrimSuffix(list, ".txt")+".tar.gz", cfg.Dir)); err != nil {
				t.Fatal(err)
			}
			convert(t, cfg)
			n1, _ := start(t, cfg, skipSettling)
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

// TestStripesCompaction overwrites half of each striped block. Compaction must read the rest from shards, and the
// disks end with little more than the shards of the live data.
func TestStripesCompaction(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute) // new blocks must become cold first; a busy machine needs five
	defer cancel()
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	cfg := config(t)
	cfg.fold = time.Second
	ok(Found(cfg))
	n1, _ := start(t, cfg, skipSettling)
	settled(t, n1, 1)
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	n3, _, stop3 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	nodes, writer := []*Node{n1, n2, n3}, n3.fs.tree
	e, o, err := writer.Create(ctx, vfs.Request{}, ids.RootInode, "image", 0o644, 2)
	ok(err)
	const size = 32 << 20
	ino, model, random := e.Attr.Ino, make([]byte, size), rand.NewChaCha8([32]byte{})
	for _, length := range []int{ids.MaxBlock, ids.MaxBlock / 2} {
		for off := 0; off < size; off += ids.MaxBlock {
			random.Read(model[off : off+length])
			_, err := writer.Write(ctx, vfs.Request{}, ino, o.Handle, uint64(off), model[off:off+length], vfs.WriteInfo{})
			ok(err)
			writer.Replied(vfs.OpWrite, ino)
		}
		ok(writer.Fsync(ctx, vfs.Request{}, ino, o.Handle, false))
		convertToStripes(t, ctx, nodes, 0)
	}
	writer.Release(ino, o.Handle, 0, false)
	if u, err := n1.replicas.Usage(n1.replicas.Root()); err != nil || u.Relocations == 0 {
		t.Errorf("nothing was compacted: %v", err)
	}
	for _, n := range nodes {
		testenv.Await(t, "the disk holds at most 1.3 times its shards", func() bool { return n.store.segments.Stats().Disk <= size/2*13/10 })
	}
	if got := runFsck(t, ctx, n1, &api.CheckRequest{Read: true}); got != "" {
		t.Error(got)
	}
	stop3()
	got := make([]byte, size)
	_, err = n2.fs.tree.Read(ctx, vfs.Request{}, ino, 0, 0, got)
	ok(err)
	n2.fs.tree.Replied(vfs.OpRead, ino)
	if !bytes.Equal(got, model) {
		t.Error("the image differs from what was written")
	}
}
