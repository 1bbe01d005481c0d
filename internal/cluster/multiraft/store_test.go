package multiraft

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// TestBlocksAreCached: the memtables of both databases, grown to their full size, leave room in
// the cache. Without it each look-up reads and unpacks indexes and filters anew.
func TestBlocksAreCached(t *testing.T) {
	cache := pebble.NewCache(cacheBytes)
	defer cache.Unref()
	var last *pebble.DB
	for _, dir := range []string{"log", "state"} {
		db, _, err := openDB(vfs.NewMem(), dir, cache, memtableBytes, nil, slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
		if err != nil {
			t.Fatal(err)
		}
		defer db.Close()
		value := make([]byte, 64<<10)
		for i := range 4 * memtableBytes / len(value) {
			if err := db.Set(fmt.Append(nil, i), value, pebble.NoSync); err != nil {
				t.Fatal(err)
			}
		}
		if err := db.Flush(); err != nil {
			t.Fatal(err)
		}
		last = db
	}
	before := cache.Metrics().Hits
	const reads = 100
	for range reads {
		_, c, err := last.Get([]byte("1"))
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	if hits := cache.Metrics().Hits - before; hits < reads {
		t.Errorf("one key read %d times: %d blocks were in the cache", reads, hits)
	}
}

func TestOldLogsAreRemoved(t *testing.T) {
	fs := vfs.NewMem()
	h, err := New(config(newNetwork(), 1, fs, &atomic.Bool{}))
	if err != nil {
		t.Fatal(err)
	}
	db := h.stateDB
	for i := range 8 {
		if err := errors.Join(db.Set(fmt.Append(nil, i), nil, pebble.NoSync), db.Flush()); err != nil {
			t.Fatal(err)
		}
	}
	if err := h.Close(); err != nil { // it waits for what is being removed
		t.Fatal(err)
	}
	names, err := fs.List("/d/state")
	if err != nil {
		t.Fatal(err)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".log") && name != "archive" })
	if len(names) != 1 {
		t.Errorf("beside the present log there is more: %v", names)
	}
}

// A host whose databases have begun many logs takes little more of the disk than it has written.
func TestYoungLogsAreSmall(t *testing.T) {
	dir := t.TempDir()
	h, err := New(Config{Self: 1, Dir: dir, Transport: config(newNetwork(), 1, nil, nil).Transport})
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	for _, db := range []*pebble.DB{h.logDB, h.stateDB} {
		for i := range 40 {
			if err := db.Set(fmt.Append(nil, "x", i), make([]byte, 64<<10), pebble.Sync); err != nil {
				t.Fatal(err)
			}
		}
	}
	logs, _ := filepath.Glob(filepath.Join(dir, "*", "*.log"))
	var taken int64
	for _, name := range logs {
		var st syscall.Stat_t
		if syscall.Stat(name, &st) == nil { // else it was removed just now
			taken += st.Blocks * 512
		}
	}
	if len(logs) < 4 || taken > 2*memtableBytes {
		t.Errorf("%d logs take %d MiB for 5 that were written", len(logs), taken>>20)
	}
}
