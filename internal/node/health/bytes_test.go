package health

import (
	"math"
	"testing"
)

func TestBytes(t *testing.T) {
	for n, want := range map[uint64]string{0: "0 B", 999: "999 B", 1000: "1000 B", 1 << 10: "1 KiB", 531 << 20: "531 MiB", 1023 << 20: "1023 MiB",
		40 << 30: "40 GiB", 13207024435: "12.3 GiB", math.MaxUint64: "16 EiB"} {
		if got := Bytes(n); got != want {
			t.Errorf("%d: %s, want %s", n, got, want)
		}
	}
}
