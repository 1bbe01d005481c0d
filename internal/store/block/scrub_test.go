package block

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/segment"
)

// small gives node 1 a store of small segments.
func (c *cluster) small() *testNode {
	c.t.Helper()
	n := c.nodes[1]
	n.dir = c.t.TempDir()
	c.reopen(n)
	return n
}

// reopen opens the node's store of small segments, as another process would.
func (c *cluster) reopen(n *testNode) {
	c.t.Helper()
	store, err := segment.Open(segment.Config{Dir: n.dir, SegmentSize: 64 << 10})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { store.Close() })
	n.store = store
	n.Store = c.client(n)
	n.times.scrub = 7 * time.Hour // each second costs
}

// TestScrub says that damage which nobody runs into is found within the time of one pass, and
// mended from the others' copies; and that little is read at a time.
func TestScrub(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		n := c.small()
		var names []ids.BlockName
		for i := range 20 {
			names = append(names, c.put(1, data(i, 30_000)))
		}
		c.reference(0, names...)
		segments := n.store.Stats().Files
		c.spoil(1, data(3, 30_000))
		c.spoil(1, data(12, 30_000))
		stop := c.run()
		time.Sleep(n.times.scrub / time.Duration(segments) / 2)
		if read := n.Scrubber.readBytes.Load(); read != 0 {
			t.Errorf("%d bytes are read at once", read)
		}
		time.Sleep(n.times.scrub + 10*time.Minute)
		if d, m, at := n.Scrubber.damage.found.Load(), n.Scrubber.damage.mended.Load(), n.Scrubber.endedAt.Load(); d != 2 || m != 2 || at == 0 {
			t.Errorf("damaged %d, mended %d, ended at %d", d, m, at)
		}
		if read := n.Scrubber.readBytes.Load(); read < 20*30_000 || read > 21*35_000 {
			t.Errorf("%d bytes are read", read)
		}
		stop()
		for i, b := range names {
			got, err := n.store.Get(segment.Name(b), nil)
			if err != nil || string(got) != string(data(i, 30_000)) {
				t.Errorf("block %d: %v", i, err)
			}
		}
	})
}

// TestScrubGoesOn says that a node that is started again and again gets to the end.
func TestScrubGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := c.small()
		for i := range 20 {
			c.reference(0, c.put(1, data(i, 30_000)))
		}
		c.spoil(1, data(19, 30_000)) // in the last segment
		for hour := 0; n.Scrubber.endedAt.Load() == 0; hour++ {
			if hour > 12 {
				t.Fatalf("after %d hours: %s", hour, n.store.Note())
			}
			stop := c.run()
			time.Sleep(58 * time.Minute)
			stop()
			if n.Scrubber.endedAt.Load() != 0 {
				break
			}
			if err := n.store.Close(); err != nil {
				t.Fatal(err)
			}
			c.reopen(n)
		}
		var s scrubbed
		if err := json.Unmarshal(n.store.Note(), &s); err != nil || s.Ended.IsZero() || s.Damaged != 1 || s.Mended != 0 {
			t.Fatalf("%+v, %v", s, err)
		}
	})
}

// slowDisks take 10 ms for each read of a segment.
type slowDisks struct{ disk.FS }

type slowSegment struct{ disk.File }

func (d slowDisks) Open(path string, opts ...vfs.OpenOption) (disk.File, error) {
	f, err := d.FS.Open(path, opts...)
	if err == nil && filepath.Ext(path) == ".seg" {
		f = slowSegment{f}
	}
	return f, err
}

func (f slowSegment) ReadAt(b []byte, off int64) (int, error) {
	time.Sleep(10 * time.Millisecond)
	return f.File.ReadAt(b, off)
}

// Each disk is read once in the period, at whatever rate that takes, except while programs use it.
func TestScrubKeepsItsPeriodAndYields(t *testing.T) {
	const blocks, size = 16, 512 << 10
	for _, busy := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, fs := newCluster(t, 1), slowDisks{disk.NewMem()}
			n := c.nodes[1]
			var first ids.BlockName
			for k, dir := range []string{"/data/blocks", "/a/unum/blocks", "/b/unum/blocks"} {
				store, err := segment.Open(segment.Config{Dir: dir, FS: fs, SegmentSize: 64 << 10})
				if err != nil {
					t.Fatal(err)
				}
				for i := range blocks {
					b := data(k*blocks+i, size)
					if first == (ids.BlockName{}) {
						first = NameOf(n.cfg.Key, b)
					}
					err = errors.Join(err, store.Put(NameOf(n.cfg.Key, b), b))
				}
				if err := errors.Join(err, store.Close()); err != nil {
					t.Fatal(err)
				}
			}
			primary, err := segment.Open(segment.Config{Dir: "/data/blocks", FS: fs})
			if err != nil {
				t.Fatal(err)
			}
			local, err := disks.Open(primary, disks.Config{Dir: "/data", Add: []string{"/a", "/b"}, Owner: disks.Owner{Cluster: "c", Node: 1}, Rescue: true, FS: fs})
			if err != nil {
				t.Fatal(err)
			}
			defer local.Close()
			n.cfg.Local, n.times.scrub = local, time.Second // 8 MiB a second on each disk
			ctx, cancel := context.WithTimeout(t.Context(), 1200*time.Millisecond)
			defer cancel()
			var wg sync.WaitGroup
			wg.Go(func() {
				for busy && ctx.Err() == nil {
					if _, err := local.Get(first, nil); err != nil {
						t.Error(err)
						return
					}
				}
			})
			n.Scrubber.run(ctx)
			wg.Wait()
			var s scrubbed
			if err := json.Unmarshal(local.Note(), &s); err != nil {
				t.Fatal(err)
			}
			if s.Disks["/a"].Ended.IsZero() || s.Disks["/b"].Ended.IsZero() || s.Disks[""].Ended.IsZero() != busy || s.Ended.IsZero() != busy || s.Damaged > 0 {
				t.Errorf("with the first disk busy: %v: %+v", busy, s)
			}
		})
	}
}

// TestLostBlock says that a block of which there is no good copy is told of, and no more once
// there is one.
func TestLostBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		n := c.small()
		b := data(1, 30_000)
		name := c.put(1, b)
		c.reference(0, name)
		c.spoil(1, b)
		c.spoil(2, b)
		stop := c.run()
		defer stop()
		time.Sleep(n.times.scrub + 10*time.Minute)
		if lost, since := n.Repair.LostFor(); lost != 1 || since < time.Minute {
			t.Fatalf("%d lost for %v", lost, since)
		}
		if err := c.nodes[ids.Node(2)].store.Put(segment.Name(name), b); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * n.times.longest)
		if lost, _ := n.Repair.LostFor(); lost != 0 || n.Scrubber.damage.mended.Load() != 1 {
			t.Fatalf("%d lost, %d mended", lost, n.Scrubber.damage.mended.Load())
		}
	})
}

// TestScrubOnADyingDisk says that a disk that refuses to be read is not asked all the time.
func TestScrubOnADyingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := c.small()
		for i := range 40 {
			c.reference(0, c.put(1, data(i, 30_000)))
		}
		files, _ := filepath.Glob(filepath.Join(n.dir, "*.seg"))
		if err := n.store.Close(); err != nil {
			t.Fatal(err)
		}
		c.reopen(n)
		for _, f := range files { // a directory can be opened, and not be read
			if err := os.Remove(f); err != nil {
				t.Fatal(err)
			}
			if err := os.Mkdir(f, 0o700); err != nil {
				t.Fatal(err)
			}
		}
		n.times.scrub = time.Second
		stop := c.run()
		defer stop()
		time.Sleep(10 * time.Minute)
		if d := n.Scrubber.damage.found.Load(); d < 5 || d > 20 {
			t.Fatalf("%d places are found damaged in ten minutes", d)
		}
	})
}
