package frontend

import "testing"

func TestParseSize(t *testing.T) {
	for s, want := range map[string]uint64{"512MiB": 512 << 20, "1.5g": 3 << 29, "100K": 100 << 10, "7": 7, "2TB": 2 << 40,
		"": 0, "GiB": 0, "-1G": 0, "1e30": 0, "nan": 0, "3Q": 0, "4 GiB": 0} {
		if got, err := ParseSize(s); got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: %d, %v, want %d", s, got, err, want)
		}
	}
}
