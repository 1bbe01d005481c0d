package chart

import (
	"strings"
	"testing"
)

// TestCurves: curves begin in the panel's corner, and only what is measured has dots.
func TestCurves(t *testing.T) {
	var out strings.Builder
	xy := []float64{0, 1, 2}
	if err := Curves(&out, "a < b", "across", []Curve{{"measured", xy, xy, true}, {"formula", xy, xy, false}}); err != nil {
		t.Fatal(err)
	}
	for part, want := range map[string]int{"<circle ": 3, `points="40.0 330.0 154.3 196.7 268.6 63.3"`: 2, ">a &lt; b<": 1, ">formula<": 1} {
		if got := strings.Count(out.String(), part); got != want {
			t.Errorf("%s is there %d times, want %d:\n%s", part, got, want, out.String())
		}
	}
}
