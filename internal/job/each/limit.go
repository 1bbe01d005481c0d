package each

import (
	"cmp"
	"context"
	"math"
	"os"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/policy"
)

// The daemon counts jobs, and does not see a worker's tasks. For a user with a limit, a worker therefore runs one task at a
// time and states that task's demand, and a node may have several workers.

// noLimit is the room of a user without a limit.
const noLimit = math.MaxInt64

// askRoom returns how many more jobs with a demand the caller's limit allows now.
func askRoom(ctx context.Context, c *api.Client, d policy.Demand) (int64, error) {
	r, err := c.Queue.UserLimits(ctx, &api.UserLimitsRequest{Uid: new(uint32(os.Geteuid()))})
	if err == nil && len(r.Limits) == 0 {
		return noLimit, nil
	} else if err != nil {
		return 0, err
	}
	each := queuestate.Amount{CPUs: queuestate.CPUs(math.Ceil(min(cmp.Or(d.CPUs, 1)*float64(queuestate.CPU), float64(queuestate.MaxCPUs)))), Memory: int64(min(d.Memory, queuestate.MaxMemory))}
	room, _ := api.ToHolding(r.Limits[0].Limit).Room(api.ToHolding(r.Limits[0].Held), each)
	return room, nil
}

// setRoom records the daemon's answer, which may not yet count the workers that are starting.
func (p *pool) setRoom(room int64) {
	for _, w := range p.workers {
		if !w.started.Load() {
			room--
		}
	}
	p.room = room
}

// admits reports whether the user's limit lets a node take another task. A first worker is always tried, so that a limit
// without any room ends the job array with the daemon's refusal.
func (p *pool) admits(n ids.Node) bool {
	return !p.limited || p.room > 0 || len(p.workers) == 0 || p.free(n) != nil
}

// free returns a worker on a node that can take a task, or nil.
func (p *pool) free(n ids.Node) *worker {
	for _, w := range p.workers {
		if w.node == n && (!p.limited || len(w.tasks) == 0) {
			return w
		}
	}
	return nil
}

// makeRoom ends an idle worker if none is busy: a task waits for another node, and the workers may hold all the room.
func (p *pool) makeRoom() {
	if p.limited && p.room <= 0 && len(p.workers) > 0 {
		p.workers[0].close()
		p.workers = p.workers[1:]
	}
}
