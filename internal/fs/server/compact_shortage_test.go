package server

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

// A write must wait while compaction works, and must not once compaction has shown that it frees nothing.
func TestCompactionOutlook(t *testing.T) {
	const period = time.Hour
	var o compactionOutlook
	want := func(when string, running, promising bool) {
		t.Helper()
		if got := o.promising(running, period); got != promising {
			t.Errorf("%s: promising is %v", when, got)
		}
	}
	want("idle", false, false)
	want("before the first pass", true, true)
	o.recordFutilePass()
	want("after a futile pass", true, false)
	o.futile = clock.Now().Add(-period)
	want("long after it", true, true)
	o.recordFutilePass()
	o.recordMoves()
	want("while old blocks await their collection", false, true)
	o.moved = clock.Now().Add(-period / 2)
	want("after the last pass", false, false)
	want("between two passes", true, true)
}
