package controller

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// publishCleared passes a step's rollout.Plan.Cleared to Held.
func (c *Controller) publishCleared(service string, cleared map[ids.Job]uint64) {
	if len(cleared) == 0 {
		c.cleared.Delete(service)
	} else {
		c.cleared.Store(service, cleared)
	}
}

// Held implements home.Config.Held. The job layer restarts replicas on the node that runs the controller, and may see a
// lost replica first, so one with dependencies is held until a step has cleared it.
func (c *Controller) Held(service string, job ids.Job) bool {
	all, _ := c.recorded(service) // Run reports a record that cannot be read
	if len(all) == 0 {
		return false
	}
	s, o := all[0], all[0].Observed[job]
	i := slices.IndexFunc(s.Replicas, func(r servicestate.Replica) bool { return r.Job == job })
	if i < 0 || !rollout.NeedsClearance(s.VersionOf(&s.Replicas[i]), o) {
		return false
	}
	stored, _ := c.cleared.Load(service)
	cleared, _ := stored.(map[ids.Job]uint64)
	restarts, ok := cleared[job]
	return !ok || restarts != o.Restarts
}
