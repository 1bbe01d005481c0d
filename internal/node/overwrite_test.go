package node

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// meteredDisk counts the bytes that are written, by directory and kind of file.
type meteredDisk struct {
	disk.FS
	mu      sync.Mutex
	written map[string]int64
}

// take returns the counts, and starts them again.
func (d *meteredDisk) take() (written map[string]int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	written, d.written = d.written, map[string]int64{}
	return written
}

func (d *meteredDisk) meter(f disk.File, path string, c pebblefs.DiskWriteCategory) disk.File {
	if f == nil {
		return nil
	}
	kind := strings.TrimPrefix(string(c), "pebble-")
	if c == pebblefs.WriteCategoryUnspecified {
		kind = filepath.Ext(path)
	}
	return meteredFile{f, d, filepath.Base(filepath.Dir(path)) + " " + kind}
}

func (d *meteredDisk) Create(path string, c pebblefs.DiskWriteCategory) (disk.File, error) {
	f, err := d.FS.Create(path, c)
	return d.meter(f, path, c), err
}

func (d *meteredDisk) OpenReadWrite(path string, c pebblefs.DiskWriteCategory, o ...pebblefs.OpenOption) (disk.File, error) {
	f, err := d.FS.OpenReadWrite(path, c, o...)
	return d.meter(f, path, c), err
}

func (d *meteredDisk) ReuseForWrite(old, path string, c pebblefs.DiskWriteCategory) (disk.File, error) {
	f, err := d.FS.ReuseForWrite(old, path, c)
	return d.meter(f, path, c), err
}

type meteredFile struct {
	disk.File
	disk *meteredDisk
	kind string
}

func (f meteredFile) count(p []byte) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	f.disk.written[f.kind] += int64(len(p))
}

func (f meteredFile) Truncate(size int64) error { return disk.Truncate(f.File, size) }

func (f meteredFile) Write(p []byte) (int, error) { f.count(p); return f.File.Write(p) }

func (f meteredFile) WriteAt(p []byte, off int64) (int, error) {
	f.count(p)
	return f.File.WriteAt(p, off)
}

// A file that is overwritten at random, with an fsync for every 16 pages, costs at most 8 bytes on the disk for each
// byte. After two passes over the file the garbage is reclaimed, so that the writer cannot outrun that work. Reclaiming
// more often would measure a full disk, on which cleaning copies the live data for every little gain.
func TestWriteAmplification(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx := t.Context()
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	meter := &meteredDisk{FS: &fillingDisk{FS: disk.Real}, written: map[string]int64{}}
	cfg := config(t)
	cfg.FS, cfg.fold = meter, 600*time.Millisecond
	ok(Found(cfg))
	n, _ := start(t, cfg)
	settled(t, n, 1)
	tree := n.fs.tree
	e, o, err := tree.Create(ctx, vfs.Request{}, ids.RootInode, "image", 0o644, 2)
	ok(err)
	const page, passes = 4096, 2
	size := testenv.Pick(32, 32, 256) << 20
	ino, model, random := e.Attr.Ino, make([]byte, size), rand.NewChaCha8([32]byte{})
	write := func(off, n int) {
		random.Read(model[off : off+n])
		_, err := tree.Write(ctx, vfs.Request{}, ino, o.Handle, uint64(off), model[off:off+n], vfs.WriteInfo{})
		ok(err)
		tree.Replied(vfs.OpWrite, ino)
	}
	for off := 0; off < size; off += ids.MaxBlock {
		write(off, ids.MaxBlock)
	}
	var most int64
	overwrite := func() {
		for i := range passes * size / page {
			if write(int(random.Uint64()%uint64(size/page))*page, page); i%16 == 15 {
				ok(tree.Fsync(ctx, vfs.Request{}, ino, o.Handle, false))
			}
		}
		limited, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		most = max(most, n.store.segments.Stats().Disk)
		// The writer protects the old blocks until it has learnt where their data has moved.
		for limited.Err() == nil && n.store.segments.Stats().Disk > int64(size)*8/5 {
			n.store.blocks.Collector.Reclaim(limited, func() bool { return false })
			clock.Sleep(limited, cfg.fold)
		}
		ok(limited.Err())
	}
	overwrite()
	meter.take()
	moved := n.store.segments.Stats().Moved
	overwrite()
	written, total := meter.take(), 0.0
	var account strings.Builder
	for _, kind := range slices.Sorted(maps.Keys(written)) {
		part := float64(written[kind]) / float64(passes*size)
		if total += part; part >= 0.005 {
			fmt.Fprintf(&account, "%5.2f %s\n", part, kind)
		}
	}
	t.Logf("%.2f bytes for each byte, of which cleaning has copied %.2f; the segments took up to %.2f times the file\n%s",
		total, float64(n.store.segments.Stats().Moved-moved)/float64(passes*size), float64(most)/float64(size), &account)
	if total > 8 {
		t.Error("that is more than 8")
	}
	got := make([]byte, size)
	_, err = tree.Read(ctx, vfs.Request{}, ino, 0, 0, got)
	ok(err)
	if tree.Replied(vfs.OpRead, ino); !bytes.Equal(got, model) {
		t.Error("the file reads something else than was written")
	}
}
