package disks

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"testing"

	"github.com/unum-os/unum/internal/store/segment"
)

func TestRangesOnExtraDisks(t *testing.T) {
	for _, paged := range []bool{false, true} {
		m := newMachine(t, "/a", "/b")
		m.cfg.ExtraOnly, m.cfg.Unpaged = true, !paged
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

// A block that is wrong despite its checksum is left to repair, because the move would give it valid page checksums.
func TestRetireDropsWrongBlocks(t *testing.T) {
	m := newMachine(t, "/a")
	m.cfg.Matches = func(name segment.Name, data []byte) bool { return sha256.Sum256(data) == name }
	m.free.Store("/data", 1<<30) // within its headroom, so all blocks go to /a
	must(t, m.restart())
	good, data := block(1)
	wrong, _ := block(2)
	must(t, errors.Join(m.set.Put(good, data), m.set.Put(wrong, data)))
	m.cfg.Retire = []string{"/a"}
	m.whole.Store(true)
	must(t, m.restart())
	m.awaitProblem("[]")
	if m.set.Size(good) == 0 || m.set.Size(wrong) != 0 {
		t.Errorf("the good block has %d bytes, and the wrong one %d", m.set.Size(good), m.set.Size(wrong))
	}
}
