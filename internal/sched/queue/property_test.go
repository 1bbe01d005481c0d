package queue

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

func seeded(t *testing.T, seeds uint64, test func(*testing.T, *rand.Rand)) {
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { test(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

// submitAny submits a random job, which Admit may refuse.
func submitAny(c *cluster, rng *rand.Rand, earlier []ids.Job) (ids.Job, error) {
	work := (1 + rng.Int64N(60)) * sec
	options := []option{cpus(1 + rng.IntN(2)*rng.IntN(4))}
	for _, o := range []option{memory((1 + rng.Int64N(6)) * gib), limit(work), limit(2 * work), checkpoints} {
		if rng.IntN(3) == 0 {
			options = append(options, o)
		}
	}
	for _, o := range []option{gpus(1), gang(2), exclusive, preemptible, priority(rng.Int32N(5) - 2), array(1+rng.Uint32N(6), rng.Uint32N(3))} {
		if rng.IntN(8) == 0 {
			options = append(options, o)
		}
	}
	if rng.IntN(4) == 0 {
		options = append(options, limit(work), deadline(c.Now+work+rng.Int64N(200)*sec))
	} else if len(earlier) > 0 && rng.IntN(5) == 0 {
		options = append(options, depends(earlier[rng.IntN(len(earlier))], qs.AfterOK))
	}
	for _, o := range []option{partition("big"), partition("small", "big"), licensed(1), licensed(2), spread(3, 1)} {
		if len(c.Settings.Partitions) > 0 && rng.IntN(5) == 0 {
			options = append(options, o)
		}
	}
	if rng.IntN(8) == 0 {
		options = []option{split(3+rng.Uint32N(3), rng.Int64N(2)*gib)}
	}
	return c.try(1+rng.Uint32N(3), work, options...)
}

// The model checks each decision for overcommitment, dependencies and array limits.
func TestRandomWorkloads(t *testing.T) {
	seeded(t, 100, func(t *testing.T, rng *rand.Rand) {
		c := newCluster(t, size(4, 8*gib, 2), size(2, 8*gib, 1), size(1, 2*gib, 0))
		faults := rng.IntN(3) == 0
		if c.stuck = rng.IntN(4) == 0; rng.IntN(3) == 0 {
			c.Quotas = map[uint32]Quota{alice: {Limit: qs.Holding{Jobs: 3, Amount: size(4, 9*gib, 0)}}}
		}
		if rng.IntN(2) == 0 {
			c.Settings = qs.Settings{Partitions: []qs.Partition{{Name: "big", Nodes: []ids.Node{1, 2}}, {Name: "small", Nodes: []ids.Node{2, 3}}},
				Licenses: []qs.Resource{{Name: "matlab", Count: 2}}}
		}
		var jobs []ids.Job
		deadlines := map[ids.Job]int64{}
		for i := range 40 {
			if job, err := submitAny(c, rng, jobs); err == nil {
				jobs, deadlines[job] = append(jobs, job), c.owner(job).Request.Deadline
			}
			if i%5 == 0 {
				checkPure(c, faults)
			}
			if node := ids.Node(1 + rng.IntN(3)); faults && i%4 == 0 {
				if rng.IntN(2) == 0 {
					c.kill(node)
				} else {
					c.status(node, Reclaimed)
				}
				c.pass(rng.Int64N(20 * sec))
				c.status(node, Up)
			}
			c.pass(rng.Int64N(12 * sec))
		}
		c.pass(3 * hour)
		for _, job := range jobs {
			if c.Ends[job] != Succeeded {
				t.Fatalf("job %d did not complete: %+v", job, Explain(&c.Inputs))
			}
			if late := c.ended[job] - deadlines[job]; !faults && deadlines[job] != 0 && late > 0 {
				t.Errorf("job %d ended %s late", job, spanText(late))
			}
		}
	})
}

// checkPure checks that the results are repeatable and complete, and leave the inputs alone.
func checkPure(c *cluster, faults bool) {
	c.t.Helper()
	before := wire.MustMarshal(c.Queue)
	plan, reasons := Schedule(&c.Inputs), Explain(&c.Inputs)
	if !reflect.DeepEqual(plan, Schedule(&c.Inputs)) || !reflect.DeepEqual(reasons, Explain(&c.Inputs)) || !bytes.Equal(before, wire.MustMarshal(c.Queue)) {
		c.t.Fatal("the scheduler is not a pure function")
	}
	for _, s := range c.Queue.Submissions {
		if r := reasons[s.ID]; len(s.Pending) > 0 && (r.Code == "" || r.Text == "") || !faults && r.AtRisk != "" {
			c.t.Fatalf("job %d has the reason %+v", s.ID, r)
		}
	}
}

func TestLargeJobIsNotStarved(t *testing.T) {
	seeded(t, 12, func(t *testing.T, rng *rand.Rand) {
		c := equal(t, 2, 4)
		owner, limited := 1+rng.Uint32N(2), rng.IntN(2) == 0
		var large ids.Job
		for i := 0; i < 60 && c.started[large] == 0; i++ {
			for len(c.Queue.Submissions) < 14 {
				if work := (5 + rng.Int64N(20)) * sec; limited {
					c.submit(alice, work, limit(25*sec))
				} else {
					c.submit(alice, work)
				}
			}
			if i == 10 { // it cannot preempt, because suspended tasks keep their memory
				large = c.submit(owner, hour, exclusive, gang(1+rng.Uint32N(2)))
			}
			c.pass(2 * sec)
		}
		if c.started[large] == 0 {
			t.Error("it has not started after 100 s")
		}
	})
}

func TestLargeJobOfAUserWithOtherWork(t *testing.T) {
	c := equal(t, 3, 2)
	c.used(alice, 100_000)
	c.submit(bob, 99*hour, cpus(2), on(1))
	c.submit(alice, 70*sec, array(9999, 0))
	c.pass(30 * sec)
	c.finish(3, Succeeded) // so that the small jobs never end together
	large := c.submit(bob, hour, exclusive, gang(2))
	if c.pass(int64(patience) + 100*sec); c.started[large] == 0 {
		t.Error("it has not started")
	}
}

func TestLightUserStartsAtOnce(t *testing.T) {
	seeded(t, 20, func(t *testing.T, rng *rand.Rand) {
		c := equal(t, 1+rng.IntN(3), 1+rng.IntN(3))
		c.submit(alice, hour, array(5000, 0))
		c.pass(rng.Int64N(20 * sec))
		for uid := uint32(2); uid < 5; uid++ {
			job, at := c.submit(uid, sec), c.Now
			if c.pass(5 * sec); c.started[job] == 0 || c.started[job]-at > 2*sec {
				t.Fatalf("job %d started %d ns after its submission", job, c.started[job]-at)
			}
		}
		if c.orders[qs.Suspend] != 3 || c.orders[qs.Run] != 3 {
			t.Errorf("orders: %v", c.orders)
		}
	})
}

func TestFiftyDeadlinesUnderFloods(t *testing.T) {
	seeded(t, 4, func(t *testing.T, rng *rand.Rand) {
		c := equal(t, 3, 1)
		if rng.IntN(2) == 0 {
			c.submit(alice, hour, array(5000, 0))
			c.pass(3 * sec)
		}
		var jobs []ids.Job
		due := c.Now + 120*sec
		for range 50 {
			jobs = append(jobs, c.submit(alice, 5*sec, limit(5*sec), deadline(due)))
			c.pass(sec / 100)
		}
		c.submit(bob, hour, array(5000, 0), priority(rng.Int32N(2)))
		c.submit(carol, hour, array(5000, 0), gang(2))
		c.pass(due - c.Now)
		for _, job := range jobs {
			if c.ended[job] == 0 {
				t.Errorf("job %d missed its deadline", job)
			}
		}
	})
}

func TestFloodsDoNotOscillate(t *testing.T) {
	seeded(t, 20, func(t *testing.T, rng *rand.Rand) {
		nodes, each, history := 1+rng.IntN(3), 1+rng.IntN(3), 100_000*rng.Uint64N(2)
		c := equal(t, nodes, each)
		options := []option{array(100, 0)}
		if rng.IntN(2) == 0 {
			options = append(options, checkpoints, memory(8*gib/int64(each)))
		}
		for uid := uint32(alice); uid <= bob; uid++ {
			c.used(uid, history)
			c.submit(uid, 99*hour, options...)
			c.pass(10 * sec)
		}
		c.pass(60 * sec)
		first := c.orders[qs.Suspend] + c.orders[qs.Evict]
		if want := nodes * each / 2; first != want && (want > 0 || history > 0) {
			t.Errorf("%d preemptions to share %d CPUs", first, nodes*each)
		}
		// Only two new users on a single CPU take turns, and each turn is longer than the last.
		c.pass(hour)
		if later := c.orders[qs.Suspend] + c.orders[qs.Evict] - first; later > 3 || later > 0 && (history > 0 || nodes*each > 1) {
			t.Errorf("%d more preemptions within an hour", later)
		}
	})
}

func TestSuspendedTaskIsNotStarved(t *testing.T) {
	c := equal(t, 1, 1)
	c.used(alice, 1_000_000)
	job := c.submit(alice, 11*sec)
	c.pass(10 * sec)
	c.submit(bob, 30*sec, array(9999, 0))
	if c.pass(int64(patience) + 60*sec); c.ended[job] == 0 {
		t.Error("it has not resumed")
	}
}
