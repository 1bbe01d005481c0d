package backupapi

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/service/schedule"
	"github.com/unum-os/unum/internal/service/schedule/cron"
)

func TestJudge(t *testing.T) {
	const hour, day = 3600, 24 * 3600
	const start = 20000 * day
	plan := func(when string, planned int64, problem string) []schedule.Backup {
		expr, err := cron.Parse(when, time.UTC)
		if err != nil {
			t.Fatal(err)
		}
		return []schedule.Backup{{Name: "s", Destination: "/b", When: expr, Created: start, Planned: start + planned, Problem: problem}}
	}
	ok := func(at int64) result { return result{Ended: start + at} }
	bad := func(at int64) result { return result{Ended: start + at, Failure: "full"} }
	daily := plan("@daily", 0, "")
	for name, c := range map[string]struct {
		plans           []schedule.Backup
		results         []result
		now             int64
		failed, overdue bool
	}{
		"running":          {daily, nil, day + 11*hour, false, false},
		"never ran":        {daily, nil, day + 12*hour, false, true},
		"succeeded":        {daily, []result{ok(day + 60)}, 2*day + 11*hour, false, false},
		"stopped":          {daily, []result{ok(day + 60)}, 2*day + 12*hour, false, true},
		"hourly":           {plan("@hourly", 0, ""), []result{ok(60)}, 2 * hour, false, true},
		"failed":           {daily, []result{bad(day)}, day + 1, true, false},
		"fails for long":   {daily, []result{ok(day), bad(2 * day)}, 30 * day, true, true},
		"killed":           {plan("@daily", day, "job 7 failed"), []result{ok(60)}, day + 60, true, false},
		"repeated by hand": {plan("@daily", day, "job 7 failed"), []result{bad(day), ok(day + 60)}, day + 99, false, false},
		"mistyped":         {nil, []result{bad(1)}, 2, false, false},
		"unscheduled":      {nil, []result{ok(1), bad(2)}, day, true, false},
		"abandoned":        {nil, []result{ok(1), bad(2)}, 8 * day, false, false},
	} {
		var r record
		for _, res := range c.results {
			r = r.add("/b", res, c.plans)
		}
		if got := r.judge(c.plans, start+c.now); len(got) != 1 || got[0].alarming != c.failed || got[0].overdue != c.overdue {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestRecordIsBounded(t *testing.T) {
	plans := []schedule.Backup{{Destination: "/b"}}
	r := record{}.add("/b", result{Ended: 1}, plans)
	for i := range 4 * maxDestinations * maxResults {
		r = r.add(fmt.Sprintf("%0*d", state.MaxPath, i/(2*maxResults)), result{ID: strings.Repeat("i", state.MaxText), Failure: strings.Repeat("f", maxFailure)}, plans)
	}
	if size := len(wire.MustMarshal(r)); size > state.MaxObject || len(r) != maxDestinations || r.index("/b") < 0 {
		t.Errorf("%d bytes and %d destinations; the scheduled one is at %d", size, len(r), r.index("/b"))
	}
}
