package checkpoint

import (
	"context"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// recorded is a registry that keeps its one record.
type recorded struct {
	proto.Registry
	job    jobstate.Job
	commit error
}

func (r recorded) Commit(context.Context, jobstate.Job) error         { return r.commit }
func (r recorded) Get(context.Context, ids.Job) (jobstate.Job, error) { return r.job, nil }

func TestCheckpointIsNeededUntilTheEndIsRecorded(t *testing.T) {
	stale, down := errs.Stale.Err(), errs.Unavailable.Err()
	exited := jobstate.Job{Incarnation: 2, State: jobstate.Exited}
	waiting := jobstate.Job{Incarnation: 3, State: jobstate.Waiting}
	for _, tc := range []struct {
		name         string
		queued       bool
		has          jobstate.Job
		commit, want error
	}{
		{"committed", false, exited, nil, nil},
		{"committed before the last checkpoint", false, exited, stale, nil},
		{"no quorum", false, exited, down, down},
		{"restarted", false, waiting, stale, errNeeded},
		{"a later run has ended", false, jobstate.Job{Incarnation: 3, State: jobstate.Exited}, stale, errNeeded},
		{"another exit code", false, jobstate.Job{Incarnation: 2, State: jobstate.Exited, Code: 1}, stale, errNeeded},
		{"left the queue", true, exited, stale, nil},
		{"requeued", true, waiting, nil, errNeeded},
	} {
		r := exited
		r.Local.Queued = tc.queued
		if err := commitEnd(t.Context(), recorded{job: tc.has, commit: tc.commit}, r); err != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, err, tc.want)
		}
	}
}
