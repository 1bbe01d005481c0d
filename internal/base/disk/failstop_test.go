package disk

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
)

type failStopLogger struct{ *FailStop }

func (failStopLogger) Infof(string, ...any)  {}
func (failStopLogger) Errorf(string, ...any) {}

// The disk is full for a moment while a compaction changes manifests. Flushes follow before the process ends.
func TestFailedManifestChange(t *testing.T) {
	const keys = 16
	for _, failing := range []Kind{OpCreate, OpSyncDir} {
		t.Run(failing.String(), func(t *testing.T) {
			ok := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			mem, fatal := NewMem(), make(chan error, 1)
			faults := NewFailing(mem, Fault{})
			d := NewFailStop(faults, func(err error) { fatal <- err })
			db, err := pebble.Open("/db", &pebble.Options{FS: d, Logger: failStopLogger{d}, MaxManifestFileSize: 2000,
				DisableAutomaticCompactions: true, L0StopWritesThreshold: 1000})
			ok(err)
			for i := range byte(2 * keys) {
				ok(db.Set([]byte{i / 2}, nil, pebble.Sync))
				ok(db.Flush())
			}
			ok(db.Set([]byte("a"), []byte("acknowledged"), pebble.Sync))
			var atMarker atomic.Bool
			faults.Set(Fault{At: 1, Once: true, Err: syscall.ENOSPC, Spare: func(k Kind, path string) bool {
				atMarker.CompareAndSwap(false, strings.Contains(path, "marker.manifest"))
				return k != failing || !atMarker.Load()
			}})
			for key := byte(0); err == nil && key < keys; key++ {
				compacted := make(chan error, 1)
				go func() { compacted <- db.Compact(t.Context(), []byte{key}, []byte{key, 0}, false) }()
				select {
				case err = <-compacted:
				case err = <-fatal:
				}
			}
			if !errors.Is(err, syscall.ENOSPC) {
				t.Fatalf("the fatal error is %v", err)
			}
			for range 3 {
				ok(db.Set([]byte("b"), nil, pebble.Sync))
				ok(db.Flush())
			}
			db.TestOnlyWaitForCleaning()
			ok(SyncDir(mem, "/db"))

			restarted, err := pebble.Open("/db", &pebble.Options{FS: mem.Crash(0), Logger: quiet{}})
			ok(err)
			defer restarted.Close()
			value, closer, err := restarted.Get([]byte("a"))
			ok(err)
			defer closer.Close()
			if string(value) != "acknowledged" {
				t.Errorf("the value is %q", value)
			}
		})
	}
}
