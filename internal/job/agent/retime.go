package agent

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// retime gives the job the time limit that an update has set for its task, and reports whether it has that limit now.
func (j *job) retime(t *queuestate.Task) bool {
	if t.Limit == 0 {
		return true
	}
	moving := j.move.Status() != "" // the time left is on its way to another node
	j.mu.Lock()
	limit := max(t.Limit, 0)
	if same := limit == j.l.Timeout; same || moving || !j.started {
		j.mu.Unlock()
		return same
	}
	var left time.Duration
	switch change := time.Duration(limit - j.l.Timeout); {
	case j.frozen != nil && j.frozen.left != 0:
		left = j.frozen.left + change
	case j.timeout != 0:
		left = j.timeout.Sub(clock.Now()) + change
	case t.Want == queuestate.Suspend: // without a limit, only the queue has counted the job's time
		left = time.Duration(limit - t.Ran)
	default:
		left = time.Duration(limit - t.Ran - max(j.m.cfg.Clock.Wall().UnixNano()-t.Changed, 0))
	}
	if left = max(left, 1); limit == 0 {
		left = 0
	}
	if j.l.Timeout, j.timeout = limit, 0; j.frozen != nil {
		j.frozen.left = left
	} else if left != 0 {
		j.timeout = clock.Now().Add(left)
	}
	j.setAlarms()
	j.mu.Unlock()
	j.saveChange()
	return true
}
