package schedule

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/service/schedulestate"
)

func TestANewExpressionRepeatsNoRun(t *testing.T) {
	const hour = 3600
	var old, e entry
	old.When, e.When = "0 * * * *", "0,30 * * * *"
	old.expr, _ = parse(old.When, "UTC")
	e.expr, _ = parse(e.When, "UTC")
	e.Progress.Cursor = hour - 1 // the request is checked just before the old schedule runs
	old.Progress.Advance(old.expr, hour)
	e.inherit(old)
	if _, due := e.Progress.Advance(e.expr, hour+1); due {
		t.Error("the full hour runs twice")
	}
	if _, due := e.Progress.Advance(e.expr, hour+hour/2); !due {
		t.Error("the half hour does not run")
	}
}

func TestReplacementWarnsOfAbandonedSnapshots(t *testing.T) {
	for _, c := range []struct {
		from, to string
		ran      bool
		want     string
	}{
		{"home-*", "home-*", true, ""},
		{"home-*", "home-ana", false, ""},
		{"", "home-*", false, ""},
		{"home-*", "home-ana", true, `snapshots of "home-*"`},
		{"home-*", "", true, `snapshots of "home-*"`},
		{"home-*", "home-a*", true, `that do not match "home-a*"`},
		{"home-ana", "home-*", true, `snapshots of "home-ana"`},
	} {
		var old, e entry
		if old.Volume, e.Volume = c.from, c.to; c.ran {
			old.Tag = 7
			old.BeginSnapshot(schedulestate.Snapshot{Name: "s-1", Taken: 1})
		}
		if got := e.abandons(old); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%q to %q: %q, want %q", c.from, c.to, got, c.want)
		}
	}
}
