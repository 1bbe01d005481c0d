package diskcache

import (
	"bytes"
	"context"
	"encoding/hex"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// slot is the disk space of one test block.
const slot = 64 << 10

func content(n byte) []byte { return bytes.Repeat([]byte{n}, slot-trailerSize) }

// sized is a disk on which 100 slots fit beside the space that must stay free.
type sized struct {
	disk.FS
	taken atomic.Int64 // slots that other programs use
}

func (d *sized) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	files, _ := d.List(filepath.Join(dir, "cache"))
	return vfs.DiskUsage{TotalBytes: 2 * leastFree, AvailBytes: uint64(leastFree + (100-int(d.taken.Load())-len(files))*slot)}, nil
}

func config(fs disk.FS, dir string, slots int64) Config {
	return Config{Dir: filepath.Join(dir, "cache"), FS: &sized{FS: fs}, Limit: slots * slot, Log: slog.New(slog.DiscardHandler)}
}

// start runs a cache in a synctest bubble.
func start(t *testing.T, cfg Config) (c *Cache, stop func()) {
	c = New(cfg)
	ctx, cancel := context.WithCancel(t.Context())
	go c.Run(ctx)
	synctest.Wait()
	return c, func() { cancel(); synctest.Wait() }
}

func put(c *Cache, blocks ...byte) {
	for _, n := range blocks {
		c.Put(ids.BlockName{n}, content(n))
	}
	synctest.Wait()
}

// hit reports whether a block is cached; wrong contents fail the test.
func hit(t *testing.T, c *Cache, n byte) bool {
	t.Helper()
	data, ok := c.Get(ids.BlockName{n}, nil)
	if ok && !bytes.Equal(data, content(n)) {
		t.Fatalf("block %d has wrong contents", n)
	}
	return ok
}

func wantFiles(t *testing.T, c *Cache, want ...byte) {
	t.Helper()
	synctest.Wait()
	files, _ := c.cfg.FS.List(c.cfg.Dir)
	var got []byte
	for _, f := range files {
		name, _ := hex.DecodeString(f)
		got = append(got, name[0])
	}
	if slices.Sort(got); !bytes.Equal(got, want) || c.Size() != int64(len(want))*slot {
		t.Fatalf("blocks %v in %d bytes, want %v", got, c.Size(), want)
	}
}

func TestEviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := start(t, config(disk.NewMem(), "/", 3))
		put(c, 1, 2, 3)
		hit(t, c, 1)
		put(c, 4)
		wantFiles(t, c, 1, 3, 4)
		c.Reserve("a", slot)
		c.Reserve("b", slot)
		wantFiles(t, c, 4)
		c.Reserve("a", 0)
		put(c, 5)
		wantFiles(t, c, 4, 5)

		c.cfg.FS.(*sized).taken.Store(99)
		time.Sleep(checkEvery)
		wantFiles(t, c, 5)
		c.cfg.FS.(*sized).taken.Store(101)
		put(c, 6)
		wantFiles(t, c)
	})
}

func TestRestartKeepsBlocksAndTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		c, stop := start(t, config(disk.Real, dir, 4))
		put(c, 1, 2, 3, 4)
		stop()
		for n := range byte(4) {
			if err := os.Chtimes(c.path(ids.BlockName{4 - n}), time.Time{}, time.Unix(int64(n), 0)); err != nil {
				t.Fatal(err)
			}
		}
		if !hit(t, New(c.cfg), 4) {
			t.Error("a miss before the index is loaded")
		}
		c, _ = start(t, config(disk.Real, dir, 2))
		wantFiles(t, c, 1, 4)
		for _, path := range []string{c.cfg.Dir, c.path(ids.BlockName{1})} {
			if st, err := os.Stat(path); err != nil || st.Mode()&0o077 != 0 {
				t.Errorf("%s is not private: %v", path, err)
			}
		}
		if err := os.RemoveAll(c.cfg.Dir); err != nil || hit(t, c, 1) || hit(t, c, 4) {
			t.Fatalf("hits after the cache was deleted: %v", err)
		}
		put(c, 1)
		wantFiles(t, c, 1)
	})
}

func TestPowerLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for seed := range uint64(20) {
			fs := disk.NewMem()
			c, stop := start(t, config(fs, "/", 100))
			for n := range byte(maxSyncDelay/checkEvery + 3) { // without a pause
				put(c, n)
				time.Sleep(checkEvery)
			}
			put(c, 99)
			after := New(config(fs.Crash(seed), "/", 100))
			if hit(t, after, 99); !hit(t, after, 0) {
				t.Fatalf("seed %d: an old block is lost", seed)
			}
			stop()
		}
	})
}

func TestDamagedFilesAreReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := start(t, config(disk.Real, t.TempDir(), 4))
		good := append(content(1), trailer(ids.BlockName{1}, content(1))...)
		for what, file := range map[string][]byte{
			"empty": nil, "torn": good[:pageSize], "zeroed": make([]byte, slot), "huge": make([]byte, 2*ids.MaxBlock),
			"flipped": append([]byte{0}, good[1:]...), "misplaced": append(content(2), trailer(ids.BlockName{2}, content(2))...),
		} {
			put(c, 1)
			if !hit(t, c, 1) || os.WriteFile(c.path(ids.BlockName{1}), file, 0o600) != nil || hit(t, c, 1) {
				t.Errorf("%s: want a hit before the damage and a miss after it", what)
			}
			wantFiles(t, c)
		}
	})
}

func TestEachDiskOperationFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for at, fired := int64(1), true; fired; at++ {
			fs := disk.NewFailing(disk.NewMem(), disk.Fault{Kinds: disk.Changes | disk.OpRead, At: at, Once: true, Err: syscall.EIO})
			c, stop := start(t, config(fs, "/", 2))
			put(c, 1, 2)
			hit(t, c, 1)
			fired = fs.Fired() != ""
			fs.Set(disk.Fault{})
			put(c, 3, 4)
			wantFiles(t, c, 3, 4)
			stop()
		}
	})
}

func TestPutDoesNotWaitForTheDisk(t *testing.T) {
	c := New(config(disk.NewMem(), "/", 1<<20)) // nothing is written without Run
	data := content(0)
	for i := range maxQueued/slot + 5 {
		c.Put(ids.BlockName{0, byte(i), byte(i >> 8)}, data)
	}
	if n := c.count.skipped.Load(); n != 5 || !hit(t, c, 0) {
		t.Errorf("%d blocks skipped, want 5 and a hit in the queue", n)
	}
}

// source names a block by its first byte, or fails with err.
type source struct{ err error }

func (s source) Put(_ context.Context, data []byte) (ids.BlockName, error) {
	return ids.BlockName{data[0]}, s.err
}
func (s source) PutAgain(ctx context.Context, data []byte) (ids.BlockName, error) {
	return s.Put(ctx, data)
}
func (s source) Get(_ context.Context, name ids.BlockName) ([]byte, error) {
	return content(name[0]), s.err
}

func TestWrapServesReadsWithoutTheSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, stop := start(t, config(disk.NewMem(), "/", 4))
		c.Wrap(source{}).Put(t.Context(), content(1))
		c.Wrap(source{}).Get(t.Context(), ids.BlockName{2})
		stop()
		c, _ = start(t, c.cfg)
		down := c.Wrap(source{errs.Unavailable.Err()})
		for _, n := range []byte{1, 2, 3, 1} {
			if _, err := down.Put(t.Context(), content(n)); err == nil {
				t.Errorf("block %d counts as stored", n)
			}
			if data, err := down.Get(t.Context(), ids.BlockName{n}); bytes.Equal(data, content(n)) != (n < 3) {
				t.Errorf("block %d: %d bytes, %v", n, len(data), err)
			}
		}
		if n := c.count.hits.Load(); n != 2 {
			t.Errorf("%d reads from disk, want 2", n)
		}
	})
}

// FuzzFile also checks the golden file.
func FuzzFile(f *testing.F) {
	golden, err := os.ReadFile("testdata/block-v1")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(golden)
	f.Fuzz(func(t *testing.T, file []byte) {
		c, name := New(config(disk.NewMem(), "/", 1)), ids.BlockName{1}
		c.cfg.FS.MkdirAll(c.cfg.Dir, 0o700)
		w, _ := disk.Create(c.cfg.FS, c.path(name))
		w.WriteAt(file, 0)
		data, ok := c.Get(name, nil)
		if ok && !bytes.Equal(file, append(data, trailer(name, data)...)) || bytes.Equal(file, golden) && string(data) != "hello" {
			t.Fatalf("%q reads as %q", file, data)
		}
	})
}
