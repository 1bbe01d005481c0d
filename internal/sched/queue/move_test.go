package queue

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/consent"
	"github.com/unum-os/unum/internal/sched/policy"
)

// scattered returns two nodes of two CPUs with one long task on each: jobs 2 and 3.
func scattered(t *testing.T, options ...option) *cluster {
	c := equal(t, 2, 2)
	c.submit(alice, hour, append(options, array(2, 0))...)
	if c.settle(); c.task(2).Nodes[0] == c.task(3).Nodes[0] {
		t.Fatal("both tasks are on one node")
	}
	return c
}

func (c *cluster) taskOn(n ids.Node) ids.Job {
	return c.Queue.Tasks[slices.IndexFunc(c.Queue.Tasks, func(a qs.Active) bool { return slices.Contains(a.Nodes, n) })].Job
}

func TestMigrationMakesRoom(t *testing.T) {
	c := scattered(t)
	large := c.submit(alice, hour, cpus(2))
	c.expect("") // the tasks may be short
	c.pass(int64(worthMoving))
	c.submit(alice, hour)
	c.expect("") // neither the room on the destination nor that on the source is free
	c.reason(large, Resources, "waits for other jobs to leave n1")
	if got := Allocated(&c.Queue); got[1].CPUs != qs.CPU || got[2].CPUs != 2*qs.CPU {
		t.Errorf("allocated: %v", got)
	}
}

func TestMigrationNeedsConsent(t *testing.T) {
	for _, x := range []struct {
		setting string
		choice  jobstate.Movable
		moves   int
	}{{policy.BalanceMovable, 0, 0}, {policy.BalanceMovable, jobstate.MovableYes, 1}, {policy.BalanceSubmitted, 0, 1}, {policy.BalanceOn, jobstate.MovableNo, 0}} {
		c := scattered(t, func(s *qs.Submission) { s.Request.Movable = x.choice })
		c.Moves = &consent.Settings{Balance: x.setting}
		c.submit(alice, hour, cpus(2))
		if c.pass(60 * sec); c.orders[qs.Move] != x.moves {
			t.Errorf("%+v: orders %v", x, c.orders)
		}
	}
}

func TestMigrationComesBeforePreemption(t *testing.T) {
	c := scattered(t)
	c.pass(60 * sec)
	large := c.submit(bob, hour, cpus(2))
	if c.pass(4 * sec); c.started[large] == 0 || c.orders[qs.Move] != 1 || c.orders[qs.Suspend] != 0 {
		t.Errorf("started %v after the orders %v", c.started, c.orders)
	}
}

func TestFailedMigrationsAreNotRepeated(t *testing.T) {
	c := scattered(t)
	c.stuck = true
	c.submit(alice, hour, cpus(2))
	if c.pass(int64(stuckTime)); c.orders[qs.Move] != 2 {
		t.Errorf("orders: %v", c.orders)
	}
}

func TestSuspendedTaskResumesElsewhere(t *testing.T) {
	c := equal(t, 2, 1)
	c.status(2, Drained)
	job := c.submit(alice, hour)
	c.pass(30 * sec)
	c.submit(bob, hour)
	c.expect("suspend 1; start 2 on n1")
	c.status(2, Up)
	c.expect("")
	if c.pass(int64(worthMoving) + 3*sec); c.task(job).Want != qs.Run || c.task(job).Nodes[0] != 2 {
		t.Errorf("%+v", c.task(job).Task)
	}
}

func TestDestinations(t *testing.T) {
	c := scattered(t)
	job := c.taskOn(1)
	c.pass(int64(worthMoving))
	if got := Destinations(&c.Inputs, []ids.Job{job, 99}); len(got) != 1 || !slices.Equal(got[job], []ids.Node{2}) {
		t.Errorf("with free room: %v", got)
	}
	c.submit(bob, hour, on(2))
	if got := Destinations(&c.Inputs, []ids.Job{job}); len(got) != 0 {
		t.Errorf("with a job that waits for the room: %v", got)
	}
}

func TestOwnerReturns(t *testing.T) {
	for name, tc := range map[string]struct {
		option option
		full   bool
		want   qs.Want
		nodes  []ids.Node
	}{
		"room elsewhere": {checkpoints, false, qs.Run, []ids.Node{2}},
		"checkpoints":    {checkpoints, true, qs.Run, nil},
		"preemptible":    {preemptible, true, qs.Run, nil},
		"neither":        {cpus(1), true, qs.Suspend, []ids.Node{1}},
	} {
		t.Run(name, func(t *testing.T) {
			c := equal(t, 2, 1)
			c.status(2, Drained)
			job := c.submit(alice, hour, tc.option)
			c.settle()
			if c.status(2, Up); tc.full {
				c.submit(alice, hour)
			}
			c.pass(sec)
			c.status(1, Reclaimed)
			if got := c.settle(); !strings.HasPrefix(got, "suspend 1") {
				t.Fatalf("the first decision is %q", got)
			}
			c.pass(20 * sec)
			if a := c.task(job); a.Want != tc.want || !slices.Equal(a.Nodes, tc.nodes) {
				t.Fatalf("%+v", a.Task)
			}
			if tc.want == qs.Suspend {
				c.reason(job, Preempted, "is frozen while the owner of n1 uses that machine")
				c.status(1, Up)
				c.expect("resume 1")
			}
		})
	}
}

func TestOneMigrationIsEnough(t *testing.T) {
	c := equal(t, 4, 2)
	c.submit(alice, hour, array(4, 0))
	c.pass(60 * sec)
	large := c.submit(bob, hour, cpus(2))
	if c.pass(4 * sec); c.started[large] == 0 || c.orders[qs.Move] != 1 || c.orders[qs.Suspend] != 0 {
		t.Errorf("started %v after the orders %v", c.started, c.orders)
	}
}

func TestWhyNoRoom(t *testing.T) {
	c := equal(t, 4, 1)
	c.Settings.Partitions = []qs.Partition{{Name: "small", Nodes: []ids.Node{1, 2, 3}}}
	c.status(3, Drained)
	for range 2 {
		c.submit(alice, hour, func(s *qs.Submission) { s.Request.Partitions = []string{"small"} })
	}
	c.settle()
	for to, want := range map[ids.Node]string{2: "no room", 3: "n3 takes no queued jobs", 4: "n4 is not in partition small"} {
		if got := WhyNoRoom(&c.Inputs, c.taskOn(1), to); !strings.Contains(got, want) {
			t.Errorf("%v: %s", to, got)
		}
	}
}
