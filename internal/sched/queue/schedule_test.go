package queue

import (
	"reflect"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/policy"
)

func TestPlacementFollowsPrices(t *testing.T) {
	c := equal(t, 3, 4)
	c.change(1, func(n *Node) { n.Load.Runnable = 8 })
	c.submit(alice, hour, array(2, 0))
	starts := Schedule(&c.Inputs).Decision.Starts
	if len(starts) != 2 || starts[0].Nodes[0]+starts[1].Nodes[0] != 2+3 {
		t.Fatalf("the tasks did not spread over the idle nodes: %+v", starts)
	}
	if d, err := policy.Replay(starts[1].Receipt); err != nil || d.Chosen != starts[1].Nodes[0] {
		t.Errorf("the receipt gives %v, %v", d.Chosen, err)
	}
}

func TestStaleLoadDoesNotBlock(t *testing.T) {
	c := equal(t, 1, 1)
	c.change(1, func(n *Node) { n.Load.Age, n.Load.MemUsed = 2*policy.StaleAfter, uint64(8*gib) })
	c.submit(alice, hour, memory(gib))
	c.expect("start 1 on n1")
}

func TestMemory(t *testing.T) {
	learned := func(n int64) option { return func(s *qs.Submission) { s.Learned.Memory = n } }
	for name, tc := range map[string]struct {
		inUse  int64
		option option
		starts int
	}{
		"stated":                      {0, memory(3 * gib), 2},
		"learned":                     {0, learned(3 * gib), 2},
		"learned beyond the node":     {4 * gib, learned(100 * gib), 1},
		"unknown":                     {0, cpus(1), 4},
		"unknown on a full node":      {8 * gib, cpus(1), 1},
		"used by others":              {4 * gib, memory(3 * gib), 1},
		"all used by others":          {6 * gib, memory(3 * gib), 0},
		"all that the system leaves":  {gib, memory(8 * gib), 1},
		"exclusive beside the system": {gib, exclusive, 1},
	} {
		c := equal(t, 1, 4)
		c.change(1, func(n *Node) { n.Load.MemUsed = uint64(tc.inUse) })
		c.submit(alice, hour, array(9, 0), tc.option)
		if c.settle(); len(c.started) != tc.starts {
			t.Errorf("%s: %d tasks started, want %d", name, len(c.started), tc.starts)
		}
	}
}

func TestMemoryOfOtherProgramsDoesNotStallTheQueue(t *testing.T) {
	c := equal(t, 1, 1)
	c.change(1, func(n *Node) { n.Load.MemUsed, n.Released = uint64(6*gib), c.Now })
	large := c.submit(alice, hour, memory(4*gib))
	c.submit(alice, sec)
	c.expect("") // the sample may still show a task that has ended
	c.reason(large, Resources, "waits for 4 GiB of memory, but only 2 GiB is free on n1")
	if c.pass(3 * sec); c.ended[2] == 0 || c.started[large] != 0 || c.wake == 0 {
		t.Fatalf("started %v, wake %d", c.started, c.wake)
	}
	c.change(1, func(n *Node) { n.Load.MemUsed = 0 })
	c.expect("start 1 on n1")
}

func TestGPUsAreReused(t *testing.T) {
	c := newCluster(t, size(8, 8*gib, 3))
	c.submit(alice, hour, gpus(1), array(3, 0))
	job := c.submit(alice, hour, gpus(2))
	c.settle()
	c.reason(job, Resources, "waits for gpu=2")
	c.finish(2, Succeeded)
	c.finish(4, Succeeded)
	if c.expect("start 5 on n1"); !reflect.DeepEqual(c.task(job).GPUs, [][]uint32{{0, 2}}) {
		t.Errorf("it has the GPUs %v", c.task(job).GPUs)
	}
}

func TestGangHasItsNodesInOrder(t *testing.T) {
	c := equal(t, 3, 4)
	c.change(1, func(n *Node) { n.Load.Runnable = 8 })
	c.submit(alice, hour, gang(3))
	if starts := Schedule(&c.Inputs).Decision.Starts; len(starts) != 1 || !reflect.DeepEqual(starts[0].Nodes, []ids.Node{1, 2, 3}) {
		t.Errorf("%+v", starts)
	}
}

func TestExclusiveGangTakesUnequalNodes(t *testing.T) {
	c := newCluster(t, size(2, gib, 0), size(8, 8*gib, 0))
	c.submit(alice, hour, gang(2), exclusive)
	c.submit(bob, hour)
	if c.settle(); len(c.started) != 1 || !reflect.DeepEqual(Allocated(&c.Queue), map[ids.Node]qs.Amount{1: size(2, gib, 0), 2: size(8, 8*gib, 0)}) {
		t.Errorf("started %v, allocated %v", c.started, Allocated(&c.Queue))
	}
}

func TestOrdersKeepRoom(t *testing.T) {
	for want, cpusFree := range map[qs.Want]bool{qs.Suspend: true, qs.Evict: false, qs.Requeue: false, qs.Stop: false} {
		c := equal(t, 1, 1)
		c.submit(alice, hour, memory(gib))
		c.settle()
		c.task(1).Want = want
		c.submit(alice, hour, priority(1))
		used := Allocated(&c.Queue)[1]
		if started := len(Schedule(&c.Inputs).Decision.Starts) == 1; started != cpusFree || (used.CPUs == 0) != cpusFree || used.Memory != gib {
			t.Errorf("order %d: started %v, allocated %+v", want, started, used)
		}
	}
}

func TestDependencies(t *testing.T) {
	for _, tc := range []struct {
		end  End
		when qs.Condition
		want string
	}{
		{Unfinished, qs.AfterAny, ""},
		{Succeeded, qs.AfterOK, "start 1 on n1"},
		{Unsuccessful, qs.AfterAny, "start 1 on n1"},
		{Unsuccessful, qs.AfterNotOK, "start 1 on n1"},
		{Unsuccessful, qs.AfterOK, "fail 1: it depends on job 41, which did not succeed"},
		{Succeeded, qs.AfterNotOK, "fail 1: it depends on job 41, which had to fail but succeeded"},
	} {
		c := equal(t, 1, 1)
		c.Ends[41] = tc.end
		c.submit(alice, hour, depends(41, tc.when))
		c.expect(tc.want)
	}
	c := equal(t, 1, 4)
	all := c.submit(alice, hour, array(2, 1))
	c.submit(alice, hour, depends(all, qs.AfterOK), depends(3, qs.AfterOK))
	c.submit(alice, hour, depends(2, qs.AfterOK))
	c.submit(alice, hour, depends(all, qs.AfterOK), depends(99, qs.AfterAny))
	c.expect("start 2 on n1; fail 6: it depends on job 99, which is unknown")
	c.reason(all, ArrayLimit, "waits for its own tasks, of which only 1 may run at once")
	c.reason(4, Dependency, "waits for job 1 and 1 more")
	c.reason(5, Dependency, "waits for job 2")
	c.finish(2, Succeeded)
	c.expect("start 3 on n1; start 5 on n1")
}

func TestChainFailsInOneRound(t *testing.T) {
	c := equal(t, 1, 1)
	c.Ends[41] = Unsuccessful
	last := ids.Job(41)
	for range 3 {
		last = c.submit(alice, hour, depends(last, qs.AfterOK))
	}
	c.submit(alice, hour, depends(last, qs.AfterNotOK))
	if d := Schedule(&c.Inputs).Decision; len(d.Failures) != 3 || len(d.Starts) != 0 {
		t.Errorf("%+v", d)
	}
}

func TestHeldJobNeedNotFit(t *testing.T) {
	c := equal(t, 1, 8)
	gang(3)(c.owner(c.submit(alice, hour, held)))
	c.expect("")
	c.reason(1, Held, "is held")
}

func TestHeldBeginAndSingleton(t *testing.T) {
	c := equal(t, 1, 8)
	single := func(s *qs.Submission) { s.Name, s.Request.Singleton = "nightly", true }
	c.submit(alice, hour, held)
	c.submit(alice, hour, func(s *qs.Submission) { s.Request.Begin = epoch + 90*sec })
	c.submit(alice, 10*sec, single)
	c.submit(alice, hour, single)
	c.submit(bob, hour, single)
	c.reason(3, Starting, "is starting on n1")
	c.expect("start 3 on n1; start 5 on n1")
	c.reason(1, Held, "is held")
	c.reason(2, BeginTime, "may not begin for another 1m30s")
	c.reason(4, Dependency, "waits for job 3, which has the same name")
	if c.pass(100 * sec); c.started[1] != 0 || c.started[2] != epoch+90*sec || c.started[4] != epoch+10*sec {
		t.Errorf("started %v", c.started)
	}
	c.owner(4).Held = true
	c.requeue(4, "requeued")
	c.expect("")
}

func TestRunningAgain(t *testing.T) {
	c := equal(t, 2, 1)
	c.submit(alice, hour, held)
	job := c.submit(alice, hour)
	c.settle()
	first := c.task(job).Nodes[0]
	c.requeue(job, "lost")
	c.owner(1).Held = false
	c.expect("start 2 on " + (3 - first).String() + "; start 1 on " + first.String())
	for _, seconds := range []int64{1, 2, 4, 8, 16, 32, 60, 60} {
		c.requeue(job, "lost")
		if c.expect(""); c.wake != c.Now+seconds*sec {
			t.Fatalf("it waits %d ns, want %d s", c.wake-c.Now, seconds)
		}
		c.Now = c.wake
		c.settle()
	}
	c.requeue(job, "lost")
	c.reason(job, BeginTime, "ended right after each of 10 starts, and runs again in 1m0s")
	c.task(job).Record.Past = forJob + "77, which has a deadline"
	c.task(job).Declined = []ids.Node{3 - first}
	c.finish(1, Succeeded)
	c.expect("start 2 on " + first.String())
	c.requeue(job, "n1 and n2 lack /bin/tool")
	c.task(job).Declined = []ids.Node{1, 2}
	c.expect("fail 2: n1 and n2 lack /bin/tool")
}

func TestGangLosesANode(t *testing.T) {
	c := equal(t, 2, 1)
	job := c.submit(alice, hour, gang(2))
	c.settle()
	other := c.task(job).Nodes[1]
	c.kill(other)
	c.expect("")
	if NewSpare(&c.Inputs, nil).Take(job, true) {
		t.Error("one node could take a gang of two")
	}
	c.requeue(job, "lost")
	c.reason(job, NodesDown, "waits for "+other.String()+", which is down")
}

func TestSpare(t *testing.T) {
	c := equal(t, 2, 2)
	on := map[ids.Node][]ids.Job{}
	for range 4 {
		job := c.submit(alice, hour)
		c.settle()
		n := c.task(job).Nodes[0]
		on[n] = append(on[n], job)
	}
	c.finish(on[2][0], Succeeded)
	s := NewSpare(&c.Inputs, []ids.Node{1})
	if first, second, later := s.Take(on[1][0], false), s.Take(on[1][1], false), s.Take(on[1][1], true); !first || second || !later {
		t.Errorf("with one free CPU: first %v, second %v, second later %v", first, second, later)
	}
}

func TestOrder(t *testing.T) {
	c := equal(t, 1, 7)
	c.used(alice, 100)
	c.Usage = append(c.Usage, qs.Usage{Hour: epoch - 72*hour, UID: bob, CPU: 400_000}) // more, but long ago
	c.submit(alice, hour, priority(-1))
	c.submit(alice, hour)
	c.submit(bob, hour, priority(-5), array(9, 0))
	c.submit(carol, hour, priority(1), array(2, 0))
	c.submit(carol, hour)
	c.expect(strings.ReplaceAll("start 14@; start 15@; start 4@; start 2@; start 5@; start 1@; start 16@", "@", " on n1"))
	c.reason(3, Resources, "waits for 1 CPU")
	c.reason(c.submit(alice, hour), Priority, "waits behind job 3 of bob, whose turn comes first")
	c.reason(c.submit(bob, hour, priority(-9)), Priority, "waits behind job 3, which has a higher priority")
}

func TestBackfill(t *testing.T) {
	c := equal(t, 1, 4)
	c.submit(alice, 100*sec, cpus(2), limit(100*sec))
	large := c.submit(alice, 50*sec, cpus(4), limit(50*sec))
	long := c.submit(alice, sec, limit(101*sec))
	c.submit(alice, sec, func(s *qs.Submission) { s.Learned.Time = sec })
	c.submit(alice, sec, limit(100*sec))
	c.expect("start 1 on n1; start 5 on n1")
	if got := c.reason(large, Resources, "waits for 4 CPUs"); got.Start != epoch+100*sec {
		t.Errorf("the large job: %+v", got)
	}
	got := c.reason(long, Reserved, "waits because the room on n1 is kept for job 2")
	if got.Start != epoch+150*sec || got.Advice != "with a --time below 1m40s it could start now" {
		t.Errorf("the long job: %+v", got)
	}
}

func TestReservationWithoutLimitsKeepsOneNode(t *testing.T) {
	c := equal(t, 2, 4)
	c.submit(alice, hour, on(1))
	c.submit(alice, hour, on(2), cpus(2))
	c.submit(alice, hour, cpus(4))
	c.submit(alice, sec, limit(sec), array(9, 0))
	c.expect("start 1 on n1; start 2 on n2; start 5 on n2; start 6 on n2")
}

func TestUnknownStartsAreExplained(t *testing.T) {
	c := equal(t, 1, 2)
	c.submit(alice, hour, memory(6*gib))
	c.settle()
	large, small := c.submit(alice, hour, memory(4*gib), cpus(2)), c.submit(alice, hour)
	const noLimit = "the jobs before it have no time limit"
	expect := func(job ids.Job, unsure, advice string) {
		t.Helper()
		if got := Explain(&c.Inputs)[job]; got.Start != 0 || got.Unsure != unsure || got.Advice != advice {
			t.Errorf("job %d: %+v", job, got)
		}
	}
	expect(large, noLimit, "a smaller request may start sooner") // no preemption frees the memory
	expect(small, noLimit, "with --time and --deadline it would get room in time, if necessary by preemption")
	if _, err := c.try(alice, sec, limit(sec), deadline(c.Now+hour)); err != nil {
		t.Errorf("following the advice: %v", err)
	}

	c = equal(t, 1, 1)
	c.submit(alice, hour, limit(hour), array(2*estimatedTasks, 0))
	c.settle()
	expect(c.submit(alice, hour), "too many jobs wait before it", "unum hold lets it pass your jobs that wait before it")
}

func TestPreemption(t *testing.T) {
	unsavable := func(c *cluster) { c.task(1).Unsavable = true }
	for name, tc := range map[string]struct {
		victim, taker []option
		user          uint32
		prepare       func(*cluster)
		want          string
	}{
		"for CPUs":             {[]option{checkpoints}, nil, bob, nil, "suspend 1; start 2 on n1"},
		"for memory":           {[]option{memory(8 * gib), checkpoints}, nil, bob, nil, "evict 1"},
		"for a GPU":            {[]option{gpus(1), preemptible}, []option{gpus(1)}, bob, nil, "evict 1"},
		"work would be lost":   {[]option{memory(8 * gib)}, nil, bob, nil, ""},
		"checkpoints fail":     {[]option{memory(8 * gib), checkpoints}, nil, bob, unsavable, ""},
		"promised":             {[]option{limit(hour), deadline(epoch + 2*hour)}, []option{priority(9)}, bob, nil, ""},
		"not running yet":      {nil, nil, bob, func(c *cluster) { c.task(1).Record.State = jobstate.Waiting }, ""},
		"similar usage":        {nil, nil, bob, func(c *cluster) { c.used(bob, 6) }, ""},
		"priority":             {nil, []option{priority(1)}, bob, func(c *cluster) { c.used(bob, 999) }, "suspend 1; start 2 on n1"},
		"victim has priority":  {[]option{priority(1)}, nil, bob, nil, ""},
		"negative priority":    {[]option{priority(-1)}, nil, bob, func(c *cluster) { c.used(bob, 999) }, ""},
		"own job":              {nil, nil, alice, nil, ""},
		"own job, by priority": {[]option{priority(-1)}, nil, alice, nil, "suspend 1; start 2 on n1"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, size(1, 8*gib, 1))
			c.submit(alice, hour, tc.victim...)
			if c.pass(10 * sec); tc.prepare != nil {
				tc.prepare(c)
			}
			c.submit(tc.user, hour, tc.taker...)
			c.expect(tc.want)
		})
	}
}

func TestSuspendedTaskResumesFirst(t *testing.T) {
	c := equal(t, 1, 1)
	c.submit(alice, hour, array(5000, 0))
	c.settle()
	light := c.submit(bob, 5*sec)
	if c.pass(3 * sec); c.started[light] != epoch+int64(minRun) {
		t.Fatalf("started %v", c.started)
	}
	c.reason(2, Preempted, "is suspended on n1 for job 5002, whose user has had less of the cluster")
	c.finish(light, Succeeded)
	c.expect("resume 2")
}

func TestEvictedRoomGoesToItsHeir(t *testing.T) {
	c := equal(t, 1, 4)
	c.submit(alice, hour, memory(3*gib), checkpoints, array(2, 0))
	c.pass(100 * sec)
	c.used(bob, 10)
	heir := c.submit(bob, hour, memory(8*gib))
	c.expect("evict 3; evict 2")
	c.reason(heir, Resources, "waits for other jobs to leave n1")
	c.submit(carol, hour)
	c.expect("")
	c.requeue(3, c.task(3).Why)
	c.expect("")
	c.requeue(2, c.task(2).Why)
	c.expect("start 4 on n1")
}

func TestPromiseKeepsItsRoom(t *testing.T) {
	c := equal(t, 1, 2)
	c.submit(alice, 20*sec, limit(20*sec), memory(gib), on(1))
	c.settle()
	job := c.submit(alice, 10*sec, memory(8*gib), limit(10*sec), deadline(epoch+100*sec))
	c.reason(job, Resources, "waits for room, and starts on n1 within 1m4s to keep its deadline")
	long := c.submit(bob, hour, priority(5))
	c.reason(long, Reserved, "waits because the room on n1 is promised to a job with a deadline")
	c.submit(bob, sec, limit(30*sec))
	c.expect("start 4 on n1")
	if c.pass(100 * sec); c.started[job] != epoch+20*sec {
		t.Errorf("started %v", c.started)
	}
}

func TestPromiseOnALostNode(t *testing.T) {
	c := equal(t, 2, 1)
	c.submit(alice, hour, array(9, 0))
	c.pass(10 * sec)
	job := c.submit(alice, 60*sec, limit(60*sec), deadline(c.Now+200*sec))
	own := c.owner(job).Promise.Nodes[0]
	c.kill(own)
	c.status(3-own, Drained)
	if got, want := Explain(&c.Inputs)[job].AtRisk, "its node "+own.String()+" is down, and no node can guarantee room for it"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	c.status(3-own, Up)
	if got := Explain(&c.Inputs)[job].AtRisk; got != "" {
		t.Errorf("at risk although another node can run it: %s", got)
	}
	if c.pass(200 * sec); c.ended[job] == 0 {
		t.Error("it missed its deadline")
	}
}

func TestClockJumps(t *testing.T) {
	for jump, risk := range map[int64]string{-hour: "", 150 * sec: "it may end 10s late", 300 * sec: "its deadline has passed"} {
		c := equal(t, 1, 1)
		c.submit(alice, 9*hour)
		c.pass(10 * sec)
		job := c.submit(alice, 60*sec, limit(60*sec), deadline(c.Now+200*sec))
		c.Now += jump
		for range 2 { // before and after its start
			if got := Explain(&c.Inputs)[job].AtRisk; got != risk {
				t.Errorf("jump %d: got %q, want %q", jump, got, risk)
			}
			c.settle()
		}
		if c.pass(2 * hour); c.Ends[job] != Succeeded {
			t.Errorf("jump %d: the job did not run", jump)
		}
	}
}

func TestDecisionIsBounded(t *testing.T) {
	c := equal(t, 100, 64)
	c.Policy = policy.EPVM // it prices every node that it is given
	c.submit(alice, hour, array(qs.MaxArray, 0))
	for range 2 * qs.MaxDecision {
		c.submit(bob, hour, depends(1<<40, qs.AfterOK))
	}
	d := Schedule(&c.Inputs).Decision
	if n := len(wire.MustMarshal(d)); n > 512<<10 || len(d.Starts) == 0 || len(d.Starts) > qs.MaxDecision || len(d.Failures) != qs.MaxDecision {
		t.Errorf("%d bytes, %d starts, %d failures", n, len(d.Starts), len(d.Failures))
	}
}

// crowd returns a full cluster with 10,000 waiting submissions of ten users, no two of which in a row are alike.
func crowd(b *testing.B) *cluster {
	c := equal(b, 20, 16)
	for i := range 10_000 + 20*16 {
		c.submit(uint32(i%10), hour, limit(hour+int64(i)*sec))
	}
	c.pass(10 * sec)
	return c
}

func BenchmarkSchedule(b *testing.B) {
	c := crowd(b)
	for b.Loop() {
		Schedule(&c.Inputs)
	}
}

func BenchmarkExplain(b *testing.B) {
	c := crowd(b)
	for b.Loop() {
		Explain(&c.Inputs)
	}
}
