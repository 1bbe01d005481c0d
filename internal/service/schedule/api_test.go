package schedule

import "testing"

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
