package blockset

import (
	"encoding/binary"
	"fmt"
	"math"
	"testing"

	"lukechampine.com/blake3"

	"github.com/unum-os/unum/internal/base/ids"
)

// Few blocks are counted exactly, many to a few in a hundred, and each once.
func TestSample(t *testing.T) {
	name := func(i int) ids.BlockName { return blake3.Sum256(binary.BigEndian.AppendUint32(nil, uint32(i))) }
	near := func(what string, got, want uint64) {
		t.Helper()
		if off := math.Abs(float64(got)/float64(want) - 1); off > 0.04 || want <= sampled && got != want {
			t.Errorf("%s: %d, want %d", what, got, want)
		}
	}
	for _, n := range []int{1, sampled, 20 * sampled} {
		var s Sample
		for i := range n {
			s.Add(name(i), 100)
			s.Add(name(i/2), 50)
		}
		blocks, bytes := s.Count()
		near(fmt.Sprint("blocks of ", n), blocks, uint64(n))
		near(fmt.Sprint("bytes of ", n), bytes, 100*uint64(n))
		if len(s.blocks) > sampled {
			t.Errorf("%d are remembered", len(s.blocks))
		}
		for i := range n {
			s.Drop(name(i))
		}
		if blocks, bytes := s.Count(); blocks != 0 || bytes != 0 {
			t.Errorf("%d blocks and %d bytes are left", blocks, bytes)
		}
	}
}
