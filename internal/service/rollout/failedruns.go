package rollout

import (
	"slices"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// maxFailedRuns bounds FailedRuns.Latest.
const maxFailedRuns = 5

// noteFailedRun remembers a replica's job for its output. It precedes the counting of the failure.
func (s step) noteFailedRun(r *servicestate.Replica) {
	if s.VM || s.in.Replicas[r.Job].Node == 0 { // without a node it has written nothing
		return
	}
	f := &s.FailedRuns
	if f.First == 0 || s.Crashes == 0 && !s.Failure.RolledBack { // a rollback resets the count, but ends no series
		f.First, f.Omitted = r.Job, 0
	}
	f.Latest = append(slices.Clip(f.Latest), r.Job)
	if len(f.Latest) > maxFailedRuns {
		if !slices.Contains(f.Latest, f.First) {
			f.Omitted++
		}
		f.Latest = f.Latest[1:]
	}
}
