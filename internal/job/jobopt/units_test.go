package jobopt

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/units"
)

// TestUnitsAgree checks that a size or duration with a unit means the same here as in every other command.
func TestUnitsAgree(t *testing.T) {
	for _, text := range []string{"1.5G", "4GB", "4Gi", "512m", "2 KiB", "4X", "-1G", "G"} {
		want, refusal := units.ParsePositiveSize(text)
		if got, err := ParseMemory(text); got != want || (err == nil) != (refusal == nil) {
			t.Errorf("%q: %d, %v; want %d, %v", text, got, err, want, refusal)
		}
	}
	for text, want := range map[string]time.Duration{"90s": 90 * time.Second, "+1.5h": 90 * time.Minute, "-1s": 0, "10": 0, "s": 0} {
		if got, err := ParseDuration(text); got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: %v, %v; want %v", text, got, err, want)
		}
	}
}
