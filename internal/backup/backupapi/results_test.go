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

const (
	hour, day = 3600, 24 * 3600
	start     = 20000 * day // a Friday
)

// planFor returns one schedule for the destination /b.
func planFor(when string, planned int64, problem string) []plan {
	expr, err := cron.Parse(when, time.UTC)
	if err != nil {
		panic(err)
	}
	return []plan{{Backup: schedule.Backup{Name: "s", Destination: "/b", When: expr, Created: start, Planned: start + planned, Problem: problem}}}
}

func TestBackupStatus(t *testing.T) {
	ok := func(at int64) result { return result{Ended: start + at} }
	bad := func(at int64) result { return result{Ended: start + at, Failure: "full"} }
	daily, stranded := planFor("@daily", 0, ""), planFor("@daily", 0, "")
	stranded[0].stranded = true
	for name, c := range map[string]struct {
		plans           []plan
		results         []result
		now             int64
		failed, overdue bool
	}{
		"running":          {daily, nil, day + 11*hour, false, false},
		"never ran":        {daily, nil, day + 12*hour, false, true},
		"succeeded":        {daily, []result{ok(day + 60)}, 2*day + 11*hour, false, false},
		"stopped":          {daily, []result{ok(day + 60)}, 2*day + 12*hour, false, true},
		"hourly":           {planFor("@hourly", 0, ""), []result{ok(60)}, 2 * hour, false, true},
		"failed":           {daily, []result{bad(day)}, day + 1, true, false},
		"fails for long":   {daily, []result{ok(day), bad(2 * day)}, 30 * day, true, true},
		"killed":           {planFor("@daily", day, "job 7 failed"), []result{ok(60)}, day + 60, true, false},
		"repeated by hand": {planFor("@daily", day, "job 7 failed"), []result{bad(day), ok(day + 60)}, day + 99, false, false},
		"mistyped":         {nil, []result{bad(1)}, 2, false, false},
		"unscheduled":      {nil, []result{ok(1), bad(2)}, day, true, false},
		"stranded":         {stranded, []result{ok(1)}, 2, true, false},
		"partial at once":  {nil, []result{{ID: "a", Ended: start, Failure: "lost volumes"}}, 2, true, false},
		"abandoned":        {nil, []result{ok(1), bad(2)}, 8 * day, false, false},
	} {
		var r record
		for _, res := range c.results {
			r = r.add("/b", res, nil)
		}
		if got := r.statuses(nil, c.plans, start+c.now); len(got) != 1 || got[0].failed != c.failed || got[0].backups.overdue != c.overdue {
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
