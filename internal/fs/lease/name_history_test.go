package lease

import (
	"fmt"
	"testing"
)

func TestTrail(t *testing.T) {
	var trail Trail
	trail.Note(9, 5, "b", "")
	trail.Note(9, 7, "a", "") // changes that run side by side end in any order
	trail.Note(9, 6, "c", "b")
	trail.Note(9, 9, "d", "")
	trail.Note(9, 9, "said again", "")
	trail.Note(3, 8, "of another", "")
	for _, c := range []struct {
		from, to uint64
		want     string
	}{
		{4, 7, "[a b c] true"},
		{6, 7, "[a] true"},
		{7, 7, "[] true"},
		{3, 7, "[] false"},
		{4, 9, "[] false"},
		{8, 9, "[d] true"},
		{9, 8, "[] false"},
	} {
		if got := fmt.Sprint(trail.Between(9, c.from, c.to)); got != c.want {
			t.Errorf("from %d to %d: %s, want %s", c.from, c.to, got, c.want)
		}
	}
}

func TestTrailIsBounded(t *testing.T) {
	var trail Trail
	const all = 5*trailSteps + 1
	for v := range uint64(all) {
		trail.Note(9, v+1, "a", "")
	}
	if _, known := trail.Between(9, all-trailSteps, all); !known {
		t.Error("the latest changes are forgotten")
	}
	if n := len(trail.steps) + len(trail.before); n > 2*trailSteps {
		t.Errorf("%d changes are remembered", n)
	}
}
