package placement

import (
	"math"
	"testing"
)

// TestLog2: as math.Log2 says, less 2^-22 at most; and to the last bit the same for ever.
func TestLog2(t *testing.T) {
	one := math.Ldexp(1, logOne)
	for x := uint64(1); x < 1<<63; x += x/1000 + 1 {
		if off := math.Log2(float64(x)) - float64(log2(x))/one; off < -1e-9 || off > math.Ldexp(1, -22) {
			t.Errorf("the logarithm of %d is %v too low", x, off)
		}
	}
	// Towards 2^64 what counts is how much is missing: it decides who is best.
	for missing := uint64(1 << 44); missing < 1<<63; missing += missing / 100 {
		want := -math.Log1p(-math.Ldexp(float64(missing), -64)) / math.Ln2
		if got := float64(64<<logOne-log2(-missing)) / one; math.Abs(got/want-1) > 0.001 {
			t.Errorf("%v below 64 is the logarithm of 2^64 less %d, want %v", got, missing, want)
		}
	}
	for x, want := range map[uint64]uint64{0: 0, 1: 0, 2: 1 << 32, 3: 6807362105, 1e18: 256816305263, math.MaxUint64: 64<<32 - 1} {
		if got := log2(x); got != want {
			t.Errorf("the logarithm of %d is %d, want %d", x, got, want)
		}
	}
}
