package restarts

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

func TestEachAnnouncementBindsFromItsFirstSighting(t *testing.T) {
	s, start := sightings{}, clock.Instant(time.Hour)
	for i, c := range []struct {
		name     string
		revision uint64
		at       time.Duration
		want     bool
	}{
		{"n1", 7, 0, true},
		{"n2", 8, time.Second, true},
		{"n1", 7, Wait - 1, true},
		{"n1", 7, Wait, false},
		{"n2", 8, Wait, true},
		{"n1", 9, Wait, true}, // another restart
		{"n1", 9, 2*Wait - 1, true},
		{"n1", 9, 2 * Wait, false},
		{"n1", 5, 3 * Wait, true}, // a forced recovery has lowered the revisions
	} {
		if got := s.binds(c.name, c.revision, start.Add(c.at)); got != c.want {
			t.Errorf("case %d: %v", i, got)
		}
	}
}
