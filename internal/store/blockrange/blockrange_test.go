package blockrange

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Intact bytes in the wrong place do not match, even together with their checksums.
func TestChecksumsAreBoundToNameAndPosition(t *testing.T) {
	name, data := ids.BlockName{1}, make([]byte, 2*PageSize)
	rand.NewChaCha8([32]byte{}).Read(data)
	table := NewTable(name, data)
	for what, tc := range map[string]struct {
		name ids.BlockName
		file []byte
		good bool
	}{
		"the block":       {name, slices.Concat(data, table), true},
		"another block":   {ids.BlockName{2}, slices.Concat(data, table), false},
		"swapped pages":   {name, slices.Concat(data[PageSize:], data[:PageSize], table[sumSize:], table[:sumSize]), false},
		"zeros":           {name, make([]byte, len(data)+len(table)), false},
		"a truncated one": {name, data, false},
	} {
		err := Stored{Name: tc.name, File: bytes.NewReader(tc.file), Size: len(data)}.Read(10, make([]byte, 10))
		if tc.good && err != nil || !tc.good && !errs.Has(err, errs.Corrupt) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestTablesAreBounded(t *testing.T) {
	var ts Tables
	const most = maxTableBytes / (sumSize + tableCost)
	for i := range most + 100 {
		name := ids.BlockName{byte(i), byte(i >> 8), byte(i >> 16)}
		ts.Add(name, []byte{1})
		if table, size := ts.Get(name); len(table) != sumSize || size != 1 {
			t.Fatalf("table %d is missing", i)
		}
	}
	if len(ts.byName) != most {
		t.Fatalf("%d tables, want %d", len(ts.byName), most)
	}
}

func TestStreams(t *testing.T) {
	const size = 64 << 20
	var s Streams
	r := rand.New(rand.NewPCG(1, 2))
	for range 100_000 {
		if off := r.Uint64N(size/PageSize) * PageSize; s.Classify(1, off, off+PageSize, size).Sequential {
			t.Fatal("a random read counts as sequential")
		}
	}
	sequential := 0
	for off := uint64(0); off < 1000*PageSize; off += PageSize { // two readers of one file
		for _, start := range []uint64{0, size / 2} {
			if s.Classify(2, start+off, start+off+PageSize, size).Sequential {
				sequential++
			}
		}
	}
	if sequential < 1900 {
		t.Errorf("%d of 2000 adjacent reads count as sequential", sequential)
	}
	for what, tc := range map[string]struct {
		off, end, size uint64
		want           uint32
	}{
		"a small file":      {0, 100, 5000, ids.MaxBlock},
		"a random read":     {size - PageSize, size, size, 0},
		"a long read":       {0, longRead, size, 777},
		"the end of a file": {size - longRead, size, size, ids.MaxBlock},
	} {
		if got := new(Streams).Classify(3, tc.off, tc.end, tc.size).Expected(777, tc.end); got != tc.want {
			t.Errorf("%s expects %d bytes, want %d", what, got, tc.want)
		}
	}
}
