package consent

import (
	"testing"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sched/policy"
)

func TestAutomaticMovesNeedConsent(t *testing.T) {
	const yes, no = jobstate.MovableYes, jobstate.MovableNo
	for _, c := range []struct {
		setting           string
		job               Job
		balance, evacuate bool
	}{
		{policy.BalanceMovable, Job{}, false, true},
		{policy.BalanceMovable, Job{Queued: true, Partition: "fixed"}, false, true},
		{policy.BalanceMovable, Job{Queued: true, Script: true}, false, false},
		{policy.BalanceMovable, Job{Choice: yes}, true, true},
		{policy.BalanceMovable, Job{Choice: yes, Queued: true, Script: true}, true, true},
		{policy.BalanceMovable, Job{Queued: true, Script: true, Partition: "roaming"}, true, true},
		{policy.BalanceMovable, Job{Choice: no, Queued: true, Partition: "roaming"}, false, false},
		{policy.BalanceSubmitted, Job{}, false, true},
		{policy.BalanceSubmitted, Job{Queued: true}, true, true},
		{policy.BalanceSubmitted, Job{Queued: true, Script: true}, false, false},
		{policy.BalanceOn, Job{}, true, true},
		{policy.BalanceOn, Job{Queued: true, Script: true}, true, true},
		{policy.BalanceOn, Job{Choice: no}, false, false},
		{policy.BalanceOff, Job{Queued: true}, false, true},
	} {
		s := Settings{Balance: c.setting, Partitions: []string{"roaming"}}
		if balance, evacuate := s.WhyNotBalance(c.job), s.WhyNotEvacuate(c.job); (balance == "") != c.balance || (evacuate == "") != c.evacuate {
			t.Errorf("%s, %+v: %q and %q", c.setting, c.job, balance, evacuate)
		}
	}
}
