package node

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// fillingDisk has 100 GiB free, and 500 MiB once it is filled.
type fillingDisk struct {
	disk.FS
	filled atomic.Bool
}

func (d *fillingDisk) GetDiskUsage(string) (pebblefs.DiskUsage, error) {
	const total = 200 << 30
	free := uint64(100 << 30)
	if d.filled.Load() {
		free = 500 << 20
	}
	return pebblefs.DiskUsage{AvailBytes: free, TotalBytes: total, UsedBytes: total - free}, nil
}

// An open image is overwritten at random while it is compacted, the leadership moves, and at last the leader restarts.
// No copy is stored while a node is down, the image equals its model, and the disks end below 1.6 times its size.
// When other data then fills them, they shrink to 1.3 times, although the volume gets no command.
func TestCompactionAcrossLeaders(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const fold = 600 * time.Millisecond
	cfg := config(t)
	disks := &fillingDisk{FS: disk.Real}
	cfg.fold, cfg.FS = fold, disks
	ok(Found(cfg))
	n1, stop1 := start(t, cfg)
	settled(t, n1, 1)
	nodes := []*Node{n1}
	for range 2 {
		_, cfg, stop := join(t, ctx, n1, state.RoleStore)
		stop()
		cfg.fold, cfg.FS = fold, disks
		n, _ := start(t, cfg)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		awaitVoters(t, n, 1, 2, 3)
	}
	writer := nodes[2].fs.tree
	e, o, err := writer.Create(ctx, vfs.Request{}, ids.RootInode, "image", 0o644, 2)
	ok(err)
	const size, page = 32 << 20, 64 << 10
	ino, model, random := e.Attr.Ino, make([]byte, size), rand.NewChaCha8([32]byte{})
	write := func(off, n int) {
		random.Read(model[off : off+n])
		_, err := writer.Write(ctx, vfs.Request{}, ino, o.Handle, uint64(off), model[off:off+n], vfs.WriteInfo{})
		ok(err)
		writer.Replied(vfs.OpWrite, ino)
	}
	for off := 0; off < size; off += ids.MaxBlock {
		write(off, ids.MaxBlock)
	}
	overwrite := func(pages int) {
		for range pages {
			write(int(random.Uint64()%(size-page)), page)
		}
		ok(writer.Fsync(ctx, vfs.Request{}, ino, o.Handle, false))
	}
	usage := func() meta.Usage {
		u, err := nodes[2].replicas.Usage(nodes[2].replicas.Root())
		ok(err)
		return u
	}
	lead := func(to *Node) {
		testenv.Await(t, "the leadership moves", func() bool {
			if i := slices.IndexFunc(nodes, func(n *Node) bool { return n.replicas.Root().IsLeader() }); i >= 0 && nodes[i] != to {
				_ = nodes[i].replicas.Root().TransferLeadership(ctx, to.id) // tried until it works
			}
			return to.replicas.Root().IsLeader()
		})
	}
	for _, leader := range []*Node{nodes[1], n1} {
		lead(leader)
		overwrite(size / page / 2)
		before := usage().Relocations
		testenv.Await(t, "the leader relocates blocks while the image is written", func() bool { overwrite(4); return usage().Relocations > before })
	}
	overwrite(size / page / 2)
	stop1()
	overwrite(4)
	blocks := nodes[1].store.space.LeaderBlocks(0)
	if _, err := blocks.Put(ctx, []byte("compacted")); err == nil {
		t.Error("compaction accepts two copies of three")
	}
	start(t, cfg)

	shrinks := func(tenths int64) { // cleaning is lazy for 20 s after the last put
		for _, n := range nodes[1:] {
			testenv.AwaitWithin(t, 90*time.Second, fmt.Sprintf("the disk holds at most %d tenths of the image", tenths), func() bool {
				n.store.blocks.Collector.Reclaim(ctx, func() bool { return false }) // saves the wait for the next collection
				return n.store.segments.Stats().Disk <= size*tenths/10
			})
			testenv.Await(t, "the collection is reported", func() bool { return n.store.blocks.Collector.Collected(0) != 0 })
		}
	}
	shrinks(16)
	dead := func() uint64 {
		totals, err := meta.NewView(nodes[2].replicas.Host().State(), nodes[2].replicas.Root().Space()).BlockTotals()
		ok(err)
		return totals.Dead
	}
	const part = 5 * page // of each block: just under a third
	for _, n := range []int{ids.MaxBlock, part} {
		for off := 0; off < size; off += ids.MaxBlock {
			write(off, n)
		}
		overwrite(0)
	}
	testenv.Await(t, "the dead bytes are known", func() bool { return dead() == size/ids.MaxBlock*part })
	shrinks(16)
	if dead() != size/ids.MaxBlock*part {
		t.Errorf("compaction has left only %d dead bytes", dead())
	}
	disks.filled.Store(true)
	testenv.Await(t, "compaction resumes", func() bool { return dead() < size/10 })
	shrinks(13)
	for _, n := range []*Node{nodes[2], nodes[1]} {
		got := make([]byte, size)
		_, err := n.fs.tree.Read(ctx, vfs.Request{}, ino, 0, 0, got)
		ok(err)
		n.fs.tree.Replied(vfs.OpRead, ino)
		if !bytes.Equal(got, model) {
			t.Errorf("%v reads something else than was written", n.id)
		}
	}
}
