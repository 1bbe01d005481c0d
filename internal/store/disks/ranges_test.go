package disks

import (
	"bytes"
	"errors"
	"testing"

	"github.com/unum-os/unum/internal/store/segment"
)

func TestRangesOnExtraDisks(t *testing.T) {
	for _, paged := range []bool{false, true} {
		m := newMachine(t, "/a", "/b")
		m.cfg.ExtraOnly, m.cfg.Paged = true, func() bool { return paged }
		must(t, m.restart())
		for i := range 20 {
			name, data := block(i)
			must(t, m.set.Put(name, data))
			got := make([]byte, 999)
			if !paged {
				if _, err := m.set.ReadRange(name, 3001, got); !errors.Is(err, segment.ErrNoTable) {
					t.Fatalf("a record without checksums: %v", err)
				}
				_, err := m.set.RestoreTable(name, data)
				must(t, err)
			}
			if size, err := m.set.ReadRange(name, 3001, got); err != nil || size != len(data) || !bytes.Equal(got, data[3001:4000]) {
				t.Fatalf("block %d: size %d, %v", i, size, err)
			}
		}
	}
}
