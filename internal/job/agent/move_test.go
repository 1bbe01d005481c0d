package agent

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/proto"
)

// refusal waits for the node to refuse an order, and returns the reason.
func (q *queuedTask) refusal() (why string) {
	q.t.Helper()
	until(q.t, "the order is refused", func() bool {
		q.mu.Lock()
		defer q.mu.Unlock()
		why, q.unsavable = q.unsavable, ""
		return why != ""
	})
	return why
}

func TestTaskMoveFails(t *testing.T) {
	q := newQueuedTask(t, idleScript)
	j := q.start()
	q.suspend(j)
	q.Move = &queuestate.Transfer{To: 9, Suspended: true}
	// The replica skips the order between two moves.
	for q.Stuck = 0; q.Stuck < 2; q.Stuck++ {
		q.follow(queuestate.Move)
		if why := q.refusal(); !strings.Contains(why, "cannot move to node n9") {
			t.Error(why)
		}
	}
	if q.suspend(j); !j.suspension.active() || j.killed() != nil {
		t.Fatalf("suspended: %v, killed: %v", j.suspension.active(), j.killed())
	}
	// To the destination, whose replica still shows the source, the order means Run.
	early := queuestate.Active{Task: q.Task, Record: q.recorded()}
	early.Want, early.Record.Node = queuestate.Move, 1
	q.show(early)
	until(t, "it runs", func() bool {
		j.mu.Lock()
		defer j.mu.Unlock()
		return j.orders.done == queuestate.Run
	})
	q.follow(queuestate.Stop)
	if r := q.end(); r.ExitCode() != 143 {
		t.Errorf("%+v", r)
	}
}

// A Slurm or PBS script follows the queue's order to move only if it, its partition or the administrator allows that.
func TestScriptMovesOnlyIfAllowed(t *testing.T) {
	for what, c := range map[string]struct {
		batch     proto.Batch
		partition string
		stays     bool
	}{
		"a plain job":         {},
		"a Slurm script":      {batch: proto.Batch{Slurm: true}, partition: "fixed", stays: true},
		"a PBS script":        {batch: proto.Batch{PBS: true}, stays: true},
		"a movable script":    {batch: proto.Batch{Slurm: true, Movable: true}},
		"a movable partition": {batch: proto.Batch{Slurm: true}, partition: "movable"},
	} {
		t.Run(what, func(t *testing.T) {
			q := newQueuedTask(t, idleScript)
			m := q.mgrs[2]
			m.cfg.ScriptsMove = func(partition string) bool { return partition == "movable" }
			q.launch.Batch, q.Partition = &c.batch, c.partition
			q.start()
			if got := m.Hindrance(t.Context(), q.Job, 1); (got == scriptStays) != c.stays || m.StaysUnasked(q.Job) != c.stays {
				t.Errorf("the hindrance is %q", got)
			}
			q.Move = &queuestate.Transfer{To: 9}
			q.follow(queuestate.Move)
			if why := q.refusal(); strings.Contains(why, scriptStays) != c.stays { // the others fail because n9 does not exist
				t.Error(why)
			}
			q.follow(queuestate.Stop)
			q.end()
		})
	}
}
