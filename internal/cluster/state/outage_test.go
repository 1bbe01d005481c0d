package state

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// An older replica would drop these fields, so they are stored only from their rule version on.
func TestPatienceNeedsItsRuleVersion(t *testing.T) {
	r := people(t)
	defer r.close()
	id := r.must(Command{Who: principal.Of(1), GrantJobs: 1}).FirstJob
	report := Report(jobstate.Job{ID: id, Incarnation: 1, Home: 1, Node: 1, State: jobstate.Running,
		Spec: jobstate.Spec{Patience: patience.Of(time.Hour)}, Local: jobstate.Local{Saved: 7}})
	report.Who = principal.Of(1)
	for _, rules := range []uint8{outageRules - 1, outageRules} {
		r.must(supports(1, rules))
		r.must(supports(3, rules))
		r.must(report)
		j, want := sure(r.view().Job(id)), rules == outageRules
		if (j.Spec.Patience.Or(0) == time.Hour) != want || (j.Local.Saved == 7) != want {
			t.Errorf("rule version %d: %+v", rules, j)
		}
	}
}
