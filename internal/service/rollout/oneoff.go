package rollout

import (
	"slices"
	"time"

	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// OneOffWait is how long the caller of a one-off container waits for its start.
	OneOffWait = 10 * time.Minute
	// oneOffLinger is how long that caller has to read the outcome and remove the service itself.
	oneOffLinger = 30 * time.Second
)

// dropAbandoned removes a one-off service whose caller has not done so, as when the caller's node is lost.
func (p *Planner) dropAbandoned(s step) {
	if s.OneOff == "" {
		return
	}
	running := slices.ContainsFunc(s.Replicas, func(r servicestate.Replica) bool {
		c := s.condition(&r)
		return c != Waiting && c < Ended
	})
	limit := oneOffLinger
	if s.Needed() > 0 && s.Failure.Count == 0 && s.Restarts.Count == 0 {
		limit += OneOffWait
	}
	if p.oneOffRuns.observe(running, s.in.Now) >= limit && !running {
		s.Removing = true
	}
}
