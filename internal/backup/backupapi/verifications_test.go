package backupapi

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

func TestVerificationStatus(t *testing.T) {
	type report = api.ReportVerificationRequest
	verifying := func(planned int64, problem string) []plan {
		p := planFor("0 0 * * 6", planned, problem) // first on the day after start
		p[0].Verifies = true
		return p
	}
	weekly := verifying(0, "")
	found := func(ids ...string) *report { return &report{Damaged: ids} }
	for name, c := range map[string]struct {
		plans               []plan
		reports             []*report // a minute after the first planned time
		now                 int64
		damaged, unverified bool
	}{
		"never asked for":        {nil, nil, 5 * day, false, false},
		"running":                {weekly, nil, 3*day - 1, false, false},
		"never ran":              {weekly, nil, 3 * day, false, true},
		"intact":                 {weekly, []*report{found()}, 10*day - 1, false, false},
		"stopped":                {weekly, []*report{found()}, 10 * day, false, true},
		"only one was read":      {weekly, []*report{{Id: "a"}}, 3 * day, false, true},
		"killed":                 {verifying(day, "job 7 failed"), nil, 2 * day, false, true},
		"unreachable":            {nil, []*report{{Error: "not mounted"}}, 2 * day, false, true},
		"reachable again":        {nil, []*report{{Error: "not mounted"}, found()}, 2 * day, false, false},
		"damaged":                {verifying(day, "job 7 failed"), []*report{found("a")}, 2 * day, true, false},
		"one is damaged":         {nil, []*report{found(), {Id: "a", Damaged: []string{"a"}}}, 2 * day, true, false},
		"another is intact":      {nil, []*report{found("a"), {Id: "b"}}, 2 * day, true, false},
		"damaged, then cut off":  {nil, []*report{found("a"), {Error: "not mounted"}}, 2 * day, true, true},
		"repaired":               {nil, []*report{found("a"), {Id: "a"}}, 2 * day, false, false},
		"pruned":                 {nil, []*report{found("a"), found()}, 2 * day, false, false},
		"damaged and given up":   {nil, []*report{found("a")}, 9 * day, false, false},
		"damaged and still used": {planFor("@yearly", 0, ""), []*report{found("a")}, 30 * day, true, false},
	} {
		r := record{}.add("/b", result{Ended: start}, nil)
		var all verifications
		for _, req := range c.reports {
			var err error
			req.Destination = "/b"
			if all, err = all.add(req, r.statuses(all, c.plans, start), start+day+60); err != nil {
				t.Fatal(err)
			}
		}
		r = r.add("/b", result{Ended: start + day + 120}, nil) // a later backup clears nothing
		if got := r.statuses(all, c.plans, start+c.now)[0]; got.damaged != c.damaged || got.unverified != c.unverified || got.failed || got.backups.overdue {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestVerificationsAreBounded(t *testing.T) {
	var r record
	var all verifications
	if _, err := all.add(&api.ReportVerificationRequest{Destination: "/typo"}, nil, 1); !errs.Has(err, errs.NotFound) {
		t.Errorf("an unknown destination: %v", err)
	}
	for i := range 4 * maxDestinations {
		req := &api.ReportVerificationRequest{Destination: fmt.Sprintf("%0*d", state.MaxPath, i), Error: strings.Repeat("e", 2*maxFailure)}
		for j := range 2 * maxDamaged {
			req.Damaged = append(req.Damaged, fmt.Sprintf("%-*d", state.MaxText, j))
		}
		r = r.add(req.Destination, result{Ended: 1}, nil)
		var err error
		if all, err = all.add(req, r.statuses(all, nil, 1), 1); err != nil {
			t.Fatal(err)
		}
	}
	if size := len(wire.MustMarshal(all)); size > state.MaxObject || len(all) != maxDestinations {
		t.Errorf("%d bytes and %d destinations", size, len(all))
	}
}
