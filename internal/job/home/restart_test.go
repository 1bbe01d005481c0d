package home

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// A job that is lost again and again right after its start begins less and less often.
func TestRestartTime(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		inc  ids.Incarnation
		rest time.Duration
	}{{2, time.Second}, {3, 2 * time.Second}, {5, 8 * time.Second}, {8, time.Minute}, {1 << 40, time.Minute}} {
		if got := restartTime(&jobstate.Job{Incarnation: c.inc, Start: now.UnixNano()}).Sub(now).Round(time.Millisecond); got != c.rest {
			t.Errorf("incarnation %d: %v after the last, want %v", c.inc, got, c.rest)
		}
	}
}
