package access

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestOnlyRepeatedRefusalsCount(t *testing.T) {
	var r refusalCounts
	now := time.Unix(1e9, 0)
	for range 3 * oftenRefused {
		now = now.Add(refusalFades)
		r.add("typist", now)
	}
	for range oftenRefused {
		r.add("guesser", now)
	}
	for i := range 2 * maxSources {
		r.add(fmt.Sprint(i), now)
	}
	if got := r.often(now); !slices.Equal(got, []string{"guesser", "many addresses"}) || len(r.by) > maxSources+1 {
		t.Errorf("%v of %d", got, len(r.by))
	}
	if got := r.often(now.Add(time.Hour)); len(got)+len(r.by) > 0 {
		t.Errorf("an hour later: %v of %d", got, len(r.by))
	}
}
