package rollout

import (
	"slices"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// maxStopped bounds Service.Stopped.
const maxStopped = 64

// dropFenced removes the replicas that have retired. It remembers those without successors, for their output.
func (s step) dropFenced() {
	s.Replicas = slices.DeleteFunc(s.Replicas, func(r servicestate.Replica) bool {
		fenced := r.Retiring && s.condition(&r) == Fenced
		if fenced && len(s.Stopped) < maxStopped {
			s.Stopped = append(s.Stopped, r.Job)
		}
		return fenced
	})
	if s.VM || slices.ContainsFunc(s.Replicas, func(r servicestate.Replica) bool { return !r.Retiring }) {
		s.Stopped = nil
	}
}
