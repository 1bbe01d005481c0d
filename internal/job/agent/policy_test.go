package agent

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// TestArrivalLease checks that only a restartable job asks for the session when it migrates here.
func TestArrivalLease(t *testing.T) {
	arrive := func(spec jobstate.Spec, session func() clock.Instant) (clock.Instant, error) {
		j := &job{m: &Manager{cfg: ManagerConfig{Session: session}}, rec: jobstate.Job{Spec: spec}}
		j.assemble()
		err := arrival{movable: movable{j}}.Lease()
		return j.lease.end, err
	}
	for _, spec := range []jobstate.Spec{{}, {Detached: true}} {
		if lease, err := arrive(spec, nil); lease != 0 || err != nil {
			t.Errorf("detached %v: %v, %v", spec.Detached, lease, err)
		}
	}
	restartable, end := jobstate.Spec{Detached: true, Restart: true}, clock.Now().Add(time.Hour)
	if lease, err := arrive(restartable, func() clock.Instant { return end }); lease != end || err != nil {
		t.Errorf("in a session: %v, %v", lease, err)
	}
	if _, err := arrive(restartable, func() clock.Instant { return 0 }); !errs.Has(err, errs.Unavailable) {
		t.Errorf("without a session: %v", err)
	}
}
