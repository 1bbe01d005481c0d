package queue

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

func partition(names ...string) option {
	return func(s *qs.Submission) { s.Request.Partitions = names }
}

func licensed(n uint32) option {
	return func(s *qs.Submission) { s.Request.Licenses = []qs.Resource{{Name: "matlab", Count: n}} }
}

func within(name string) option { return func(s *qs.Submission) { s.Request.Reservation = name } }

// spread adds a layout with some CPUs on each of some nodes.
func spread(nodes uint32, cpus int) option {
	return func(s *qs.Submission) {
		s.Request.Layouts = append(s.Request.Layouts, qs.Layout{Nodes: nodes, Each: size(cpus, 0, 0)})
	}
}

func (c *cluster) refuses(class errs.Class, words string, uid uint32, options ...option) {
	c.t.Helper()
	if _, err := c.try(uid, sec, options...); !errs.Has(err, class) || !strings.Contains(err.Error(), words) {
		c.t.Errorf("got %v, want class %v and %q", err, class, words)
	}
}

func (c *cluster) runsOn(job ids.Job, want ...ids.Node) {
	c.t.Helper()
	c.settle()
	var got []ids.Node
	if a := c.task(job); a != nil {
		got = slices.Sorted(slices.Values(a.Nodes))
	}
	if !slices.Equal(got, want) {
		c.t.Fatalf("job %d runs on %v, want %v: %+v", job, got, want, Explain(&c.Inputs)[job])
	}
}

func TestSchedulerChoosesTheLayout(t *testing.T) {
	c := equal(t, 2, 4)
	whole := c.submit(alice, 5*sec, cpus(4), spread(2, 2))
	if c.settle(); len(c.task(whole).Nodes) != 1 {
		t.Fatalf("with room on one node, it has %v", c.task(whole).Nodes)
	}
	c.pass(6 * sec)
	c.submit(alice, hour, cpus(2), on(1))
	c.submit(alice, hour, cpus(2), on(2))
	c.settle()
	job := c.submit(alice, hour, cpus(4), spread(2, 2))
	c.runsOn(job, 1, 2)

	// It is now a gang, so only the others yield.
	c.pass(10 * sec)
	c.submit(bob, hour, cpus(4), priority(1))
	if c.settle(); c.task(job).Want != qs.Run {
		t.Errorf("the spread job has the order %d", c.task(job).Want)
	}
	c.refuses(errs.Invalid, "largest node", alice, cpus(16), spread(2, 8))
	c = equal(t, 2, 4)
	c.runsOn(c.submit(alice, hour, cpus(8), spread(2, 4)), 1, 2)
}

// split is sbatch -n, with up to three nodes.
func split(count uint32, memory int64) option {
	return func(s *qs.Submission) {
		q := &s.Request
		q.Split, q.Nodes, q.Layouts = &qs.Split{Count: count, CPUs: qs.CPU, Memory: memory, Nodes: 3}, 1, nil
		each := func(k uint32) qs.Amount { return qs.Amount{CPUs: qs.CPU * qs.CPUs(k), Memory: memory * int64(k)} }
		q.Each = each(count)
		for n := uint32(2); n <= 3; n++ {
			q.Layouts = append(q.Layouts, qs.Layout{Nodes: n, Each: each((count + n - 1) / n)})
		}
	}
}

func TestTasksSpreadUnevenly(t *testing.T) {
	c := newCluster(t, size(4, 8*gib, 0), size(4, 8*gib, 0))
	c.submit(bob, hour, cpus(3), on(1))
	c.submit(bob, hour, cpus(1), on(2))
	c.settle()
	c.Quotas = map[uint32]Quota{alice: {Limit: qs.Holding{Amount: size(4, 4*gib, 0)}}}
	c.runsOn(c.submit(bob, hour, split(4, 3*gib), priority(-1))) // n2 has the memory for only two
	job := c.submit(alice, hour, split(4, gib))
	c.runsOn(job, 1, 2)
	want := []qs.Share{{Count: 1, CPUs: qs.CPU, Memory: gib}, {Count: 3, CPUs: 3 * qs.CPU, Memory: 3 * gib}}
	if a, used := c.task(job), Allocated(&c.Queue); !slices.Equal(a.Shares, want) || a.Each.CPUs != 2*qs.CPU || used[1].CPUs != 4*qs.CPU || used[2].CPUs != 4*qs.CPU {
		t.Errorf("%+v; allocated: %+v", a.Task, used)
	}
	c.runsOn(c.submit(bob, hour))

	// It has only one layout, because a third node would need as much.
	c = equal(t, 3, 2)
	c.submit(bob, hour, on(1))
	c.submit(bob, hour, on(3))
	c.settle()
	c.runsOn(c.submit(bob, hour, split(4, 0), gang(2), cpus(2), func(s *qs.Submission) { s.Request.Layouts = nil }), 1, 2, 3)
}

// No layout has as many nodes as the job gets.
func TestUnevenGangIsNotPromisedAway(t *testing.T) {
	c := equal(t, 3, 4)
	for node, used := range []int{2, 3, 3} {
		c.submit(bob, hour, cpus(used), on(ids.Node(node+1)))
	}
	c.settle()
	c.runsOn(c.submit(bob, hour, split(4, 0), func(s *qs.Submission) { s.Request.Layouts = s.Request.Layouts[:1] }), 1, 2, 3)
	if _, err := c.try(alice, sec, cpus(4), limit(10*sec), deadline(c.Now+600*sec)); err == nil {
		t.Error("a deadline relies on the gang's CPUs")
	}
}

func TestAnotherLayoutKeepsToTheUsersLimit(t *testing.T) {
	c := equal(t, 2, 4)
	c.Quotas = map[uint32]Quota{alice: {Limit: qs.Holding{Amount: size(3, 0, 0)}}}
	c.submit(bob, hour, cpus(2), gang(2))
	c.settle()
	c.runsOn(c.submit(alice, hour, cpus(3), spread(2, 2)))
}

func divided(t *testing.T) *cluster {
	c := equal(t, 3, 1)
	c.Settings.Partitions = []qs.Partition{{Name: "long", Nodes: []ids.Node{2, 3}, MaxNodes: 1}, {Name: "short", Nodes: []ids.Node{1}, MaxTime: hour}}
	return c
}

func TestPartitions(t *testing.T) {
	c := divided(t)
	c.refuses(errs.Invalid, "asks for 2h0m0s, but partition short allows at most 1h0m0s", alice, partition("short"), limit(2*hour))
	c.refuses(errs.Invalid, "has no time limit", alice, partition("short"))
	c.refuses(errs.Invalid, "partition long allows at most 1", alice, partition("long"), gang(2))
	c.refuses(errs.Invalid, "needs more nodes than the 1 in partition short", alice, partition("short"), gang(2), limit(sec))
	c.refuses(errs.Invalid, "outside its partition", alice, partition("long"), on(1))

	c.runsOn(c.submit(alice, hour, partition("short"), limit(hour)), 1)
	waiting := c.submit(alice, hour, partition("short"), limit(hour))
	c.runsOn(waiting)
	either := c.submit(alice, hour, partition("short", "long"), limit(hour))
	if c.settle(); c.task(either).Partition != "long" {
		t.Errorf("the job with a choice is %+v", c.task(either).Task)
	}
	if c.pass(20 * sec); c.task(waiting) != nil || c.orders[qs.Move] > 0 {
		t.Errorf("a job has left its partition to make room: %v", c.orders)
	}
}

func TestJobsWaitWhileTheirPartitionIsUnusable(t *testing.T) {
	c := divided(t)
	job := c.submit(alice, sec, partition("short"), limit(hour))
	good := c.Settings.Partitions[1]
	for _, x := range []struct {
		edit func(*qs.Partition)
		code Code
		text string
	}{
		{func(p *qs.Partition) { p.Down = true }, PartitionDown, "waits for partition short, which is down"},
		{func(p *qs.Partition) { p.MaxTime = sec }, PartitionTime, "asks for 1h0m0s, but partition short allows at most 1s"},
		{func(p *qs.Partition) { p.Nodes = nil }, PartitionMissing, "needs more nodes than the 0 in partition short"},
		{func(p *qs.Partition) { p.Name = "other" }, PartitionMissing, "asks for partition short, which no longer exists"},
	} {
		x.edit(&c.Settings.Partitions[1])
		c.expect("")
		c.reason(job, x.code, x.text)
		c.Settings.Partitions[1] = good
	}
	c.runsOn(job, 1)
}

func TestLicenses(t *testing.T) {
	c := equal(t, 2, 4)
	c.refuses(errs.Invalid, "asks for the licence matlab=1, but the cluster has 0", alice, licensed(1))
	c.Settings.Licenses = []qs.Resource{{Name: "matlab", Count: 2}}
	first, large, small := c.submit(alice, 10*sec, licensed(1)), c.submit(alice, 10*sec, licensed(2)), c.submit(alice, 10*sec, licensed(1), array(5, 0))
	plain := c.submit(alice, sec)
	c.settle()
	c.reason(large, Licenses, "waits for the licence matlab=2")
	c.reason(small, Licenses, "waits for the licence matlab=1")
	c.pass(hour)
	if c.started[plain] != epoch || c.started[large] != c.ended[first] || c.ended[small] != epoch+50*sec {
		t.Errorf("starts %v, ends %v", c.started, c.ended)
	}
}

func TestLargeJobKeepsItsLicenses(t *testing.T) {
	c := equal(t, 2, 2)
	c.Settings.Licenses = []qs.Resource{{Name: "matlab", Count: 2}}
	c.submit(alice, 10*sec, on(1))
	c.settle()
	large := c.submit(alice, sec, licensed(2), cpus(2), on(1))
	c.submit(alice, 15*sec, licensed(1), on(2))
	if c.pass(hour); c.started[large] != epoch+10*sec {
		t.Errorf("starts: %v", c.started)
	}
}

func TestReservations(t *testing.T) {
	c := equal(t, 1, 4)
	c.Settings.Reservations = []qs.Reservation{{Name: "course", Nodes: []ids.Node{1}, Start: epoch + hour, End: epoch + 2*hour}}
	c.refuses(errs.Invalid, "does not exist", alice, within("other"))
	c.refuses(errs.Unavailable, "reserved", alice, limit(sec), deadline(epoch+90*60*sec))
	short, long, own := c.submit(alice, sec, limit(hour)), c.submit(alice, sec, limit(hour+sec)), c.submit(bob, sec, within("course"))
	late := c.submit(bob, sec, within("course"), func(s *qs.Submission) { s.Request.Begin = epoch + 3*hour })
	c.settle()
	c.reason(long, Reservation, "would not end before reservation course begins")
	c.reason(own, Reservation, "waits for reservation course, which begins in 1h0m0s")
	c.pass(hour + sec)
	c.reason(long, Reservation, "waits for the end of reservation course")
	c.pass(3 * hour)
	if c.started[short] != epoch || c.started[own] != epoch+hour || c.started[long] != epoch+2*hour {
		t.Errorf("starts: %v", c.started)
	}
	c.reason(late, Reservation, "asks for reservation course, which has ended or does not exist")
}

func TestRetryWaitsForAnotherNode(t *testing.T) {
	c := equal(t, 2, 1)
	c.submit(alice, 99*hour, gang(1), on(1))
	job := c.submit(alice, hour)
	c.runsOn(job, 2)
	c.requeue(job, "it failed")
	c.task(job).FailedOn = []ids.Node{2}
	c.runsOn(job)
	c.reason(job, BadNodes, "waits for another node than n2, where its last runs have failed")
	c.pass(int64(patience))
	c.runsOn(job, 2)

	c.requeue(job, "it failed")
	c.status(1, Drained)
	c.pass(2 * sec)
	c.runsOn(job, 2)
}

func TestNodeRestsOnlyForOneUser(t *testing.T) {
	c := equal(t, 2, 2)
	rest := []qs.Streak{{UID: alice, Failures: 3, Until: epoch + 15*sec}}
	c.Queue.Capacities[1].Streaks = rest
	c.runsOn(c.submit(alice, hour, cpus(2)), 1)
	job := c.submit(alice, hour)
	c.runsOn(job)
	c.reason(job, BadNodes, "waits for another node than n2, where several jobs of its user in a row have failed")
	c.runsOn(c.submit(bob, hour), 2)
	if c.pass(20 * sec); c.started[job] != epoch+15*sec {
		t.Errorf("starts: %v", c.started)
	}

	c = equal(t, 2, 1)
	c.Queue.Capacities[0].Streaks, c.Queue.Capacities[1].Streaks = rest, rest
	c.submit(alice, hour, array(2, 0))
	if c.settle(); len(c.Queue.Tasks) != 2 {
		t.Error("a program that fails everywhere has made all nodes rest")
	}
}

func TestLongRestNeedsARunElsewhere(t *testing.T) {
	program := func(n uint64) option { return func(s *qs.Submission) { s.Program = n } }
	c := equal(t, 2, 1)
	c.submit(alice, 99*hour, on(1), program(1))
	c.settle()
	c.Queue.Capacities[1].Streaks = []qs.Streak{{UID: alice, Failures: 9, Until: epoch + 600*sec}}
	c.runsOn(c.submit(alice, hour, program(1)))
	c.runsOn(c.submit(alice, hour, program(2)), 2) // it may be the broken one, and must not wait for days
}

func TestDeadlinesKeepToTheFairShare(t *testing.T) {
	due := func(d int64) option {
		return func(s *qs.Submission) { s.Request.Time, s.Request.Deadline = d, epoch+3*d }
	}
	c := equal(t, 1, 4)
	c.refuses(errs.Permission, "fair share", bob, cpus(4), due(720*hour))
	c.submit(bob, sec, cpus(2), due(720*hour))
	c.refuses(errs.Permission, "fair share", bob, cpus(1), due(hour))
	c.submit(0, sec, cpus(4), due(720*hour))

	c = equal(t, 1, 4)
	c.used(bob, 6*30*3600)
	c.submit(bob, sec, cpus(4), due(hour)) // nobody else wants the cluster
	c.submit(alice, hour, held)
	c.refuses(errs.Permission, "1/2 of the cluster", bob, cpus(4), due(hour))
	c.submit(carol, sec, cpus(4), due(hour))
	c.Privileged = true
	c.submit(bob, sec, cpus(4), due(2*hour))
}

func TestInteractiveJobsNeverYield(t *testing.T) {
	c := equal(t, 2, 1)
	job := c.submit(alice, hour, func(s *qs.Submission) { s.Request.Interactive = true })
	c.pass(30 * sec)
	node := c.task(job).Nodes[0]
	c.submit(bob, hour, priority(1), on(node))
	c.expect("")
	c.status(node, Reclaimed)
	c.expect("")
}

func TestRoomForARequestedMigration(t *testing.T) {
	c := equal(t, 3, 2)
	c.submit(alice, hour, memory(5*gib), on(2))
	c.status(3, Drained)
	c.settle()
	job := c.submit(alice, hour, memory(5*gib))
	c.runsOn(job, 1)
	if c.status(1, Drained); len(Room(&c.Inputs, job)) != 0 {
		t.Errorf("it may overcommit %v", Room(&c.Inputs, job))
	}
	if c.status(3, Up); !slices.Equal(Room(&c.Inputs, job), []ids.Node{3}) {
		t.Errorf("it has room on %v", Room(&c.Inputs, job))
	}
}
