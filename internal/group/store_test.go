package group

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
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
		db, _, err := openDB(vfs.NewMem(), dir, cache, nil, slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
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
	cache, fs := pebble.NewCache(cacheBytes), vfs.NewMem()
	defer cache.Unref()
	db, _, err := openDB(fs, "state", cache, logRemover{}, slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	for i := range 8 {
		if err := errors.Join(db.Set(fmt.Append(nil, i), nil, pebble.NoSync), db.Flush()); err != nil {
			t.Fatal(err)
		}
	}
	if err := db.Close(); err != nil { // it waits for what is being removed
		t.Fatal(err)
	}
	names, err := fs.List("state")
	if err != nil {
		t.Fatal(err)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".log") && name != "archive" })
	if len(names) != 1 {
		t.Errorf("beside the present log there is more: %v", names)
	}
}
