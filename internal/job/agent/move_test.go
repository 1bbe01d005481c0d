package agent

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/consent"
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
		choice    jobstate.Movable
		partition string
		stays     bool
	}{
		"a plain job":         {},
		"a Slurm script":      {batch: proto.Batch{Slurm: true}, partition: "fixed", stays: true},
		"a PBS script":        {batch: proto.Batch{PBS: true}, stays: true},
		"a movable script":    {batch: proto.Batch{Slurm: true}, choice: jobstate.MovableYes},
		"a job that stays":    {choice: jobstate.MovableNo, partition: "movable", stays: true},
		"a movable partition": {batch: proto.Batch{Slurm: true}, partition: "movable"},
	} {
		t.Run(what, func(t *testing.T) {
			q := newQueuedTask(t, idleScript)
			m := q.mgrs[2]
			m.cfg.MoveSettings = func() consent.Settings { return consent.Settings{Partitions: []string{"movable"}} }
			q.launch.Batch, q.launch.Movable, q.Partition = &c.batch, c.choice, c.partition
			q.start()
			if got := m.Hindrance(t.Context(), q.Job, 1); strings.Contains(got, "--movable") != c.stays {
				t.Errorf("the hindrance is %q", got)
			}
			q.Move = &queuestate.Transfer{To: 9}
			q.follow(queuestate.Move)
			if why := q.refusal(); strings.Contains(why, "--movable") != c.stays { // the others fail because n9 does not exist
				t.Error(why)
			}
			q.follow(queuestate.Stop)
			q.end()
		})
	}
}
