package state

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Interruption is the premature end of a job's run. All replicas find the same ones, and none stores them.
type Interruption struct {
	Revision uint64
	Time     int64
	Job      ids.Job
	Node     ids.Node // where it ran
	Restarts bool
	Why      string
}

// noteInterruption follows the change of a job's record from was to j.
func (t *txn) noteInterruption(j, was *jobstate.Job, lost bool) {
	if t.onInterruption == nil || was.State != jobstate.Running {
		return
	}
	x := Interruption{Revision: t.count.Revision, Time: t.now, Job: j.ID, Node: was.Node, Restarts: j.State == jobstate.Waiting, Why: j.Text}
	if x.Restarts {
		x.Why = j.Past
	}
	if x.Restarts || lost {
		t.onInterruption(x)
	}
}
