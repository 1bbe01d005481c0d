package controller

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestOnlyAnotherReplicaAllowsALongDrain(t *testing.T) {
	for name, c := range map[string]struct {
		other       rollout.Condition
		retiring    bool
		grace, want time.Duration
	}{
		"the other serves":      {rollout.Healthy, false, time.Minute, time.Minute},
		"the other retires too": {rollout.Healthy, true, time.Minute, lastDrain},
		"the other has no node": {rollout.Waiting, false, time.Minute, lastDrain},
		"the other has ended":   {rollout.Ended, false, time.Minute, lastDrain},
		"no grace period":       {rollout.Ended, false, 0, 0},
	} {
		s := &Status{Service: &servicestate.Service{Replicas: []servicestate.Replica{{Job: 1, Retiring: true}, {Job: 2, Retiring: c.retiring}}},
			Observed: map[ids.Job]rollout.Observation{1: {Condition: rollout.Healthy}, 2: {Condition: c.other}}}
		if got := drainLimit(s, c.grace); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
