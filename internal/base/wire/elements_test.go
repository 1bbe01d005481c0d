package wire

import "testing"

func FuzzElements(f *testing.F) {
	f.Add([]byte{0x9f, 0x80, 0xff}, uint16(300))
	f.Fuzz(func(t *testing.T, b []byte, n uint16) {
		if got := Elements(MustMarshal([]any{b, 1.5, map[int][]int{1 << 40: make([]int, n)}})); got != 3+uint64(n) {
			t.Errorf("%d elements, want %d", got, 3+int(n))
		}
		var decoded [][]int
		if Unmarshal(b, &decoded) == nil && Elements(b) < uint64(len(decoded)) {
			t.Errorf("%x has %d elements", b, len(decoded))
		}
	})
}
