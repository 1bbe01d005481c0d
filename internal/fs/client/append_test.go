package client

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// The kernel sends these appends in several parts.
func TestLargeAppendsStayWhole(t *testing.T) {
	const record, records = 2500 << 10, 4
	for name, segment := range map[string]int{"write": record, "writev": record / 1000} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			mounts := []*mounted{w.mount(w.client(1)), w.mount(w.client(2))}
			w.ok(os.WriteFile(filepath.Join(mounts[0].dir, "log"), nil, 0o644))
			var wg sync.WaitGroup
			for i, m := range mounts {
				f, err := os.OpenFile(filepath.Join(m.dir, "log"), os.O_WRONLY|os.O_APPEND, 0)
				w.ok(err)
				defer f.Close()
				segments := slices.Collect(slices.Chunk(bytes.Repeat([]byte{'a' + byte(i)}, record), segment))
				wg.Go(func() {
					for range records {
						if n, err := unix.Writev(int(f.Fd()), segments); n != record {
							t.Errorf("%d bytes are written, %v", n, err)
						}
					}
				})
			}
			wg.Wait()
			log, err := os.ReadFile(filepath.Join(mounts[0].dir, "log"))
			if w.ok(err); len(log) != len(mounts)*records*record {
				t.Fatalf("the log has %d bytes", len(log))
			}
			for r := range slices.Chunk(log, record) {
				if own := bytes.Count(r, r[:1]); own != record {
					t.Errorf("a record has %d bytes of the other node", record-own)
				}
			}
		})
	}
}
