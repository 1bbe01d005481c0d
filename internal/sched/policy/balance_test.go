package policy

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// crowd is three nodes of one CPU, with so many old busy jobs on the first and none on the others.
func crowd(n int) (Inputs, []Running) {
	in := Inputs{Home: 1, At: 1}
	for node := range ids.Node(3) {
		in.Loads = append(in.Loads, Load{Node: node + 1, CPUs: 1, MemTotal: 8 << 30, MemUsed: 1 << 30, NetMax: 125e6})
	}
	in.Loads[0].Runnable = float64(n)
	var jobs []Running
	for k := range n {
		jobs = append(jobs, Running{Job: ids.Job(k + 1), Age: 100, Use: 1 / float64(n), Memory: 10 << 20})
	}
	return in, jobs
}

func TestBalancerChooses(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*Inputs, *Running)
		to     ids.Node // 0: it stays
	}{
		{"to the idle node", func(*Inputs, *Running) {}, 2},
		{"young", func(_ *Inputs, j *Running) { j.Age = 0.4 }, 0},
		{"young only for lack of a CPU", func(_ *Inputs, j *Running) { j.Age = 0.6 }, 2},
		{"young after a long sleep", func(_ *Inputs, j *Running) { j.Age, j.Here = 0.2, time.Hour }, 0},
		{"idle", func(_ *Inputs, j *Running) { j.Use = 0.01 }, 0},
		{"fixed", func(_ *Inputs, j *Running) { j.Fixed = true }, 0},
		{"not wanted there", func(_ *Inputs, j *Running) { j.NotOn = []ids.Node{2} }, 0},
		{"has just come", func(_ *Inputs, j *Running) { j.Moves, j.Here = 1, 24*time.Second }, 0},
		{"came a quarter of its age ago", func(_ *Inputs, j *Running) { j.Moves, j.Here = 1, 25*time.Second }, 2},
		{"a young one stays less long", func(_ *Inputs, j *Running) { j.Age, j.Moves, j.Here = 4, 1, time.Second }, 2},
		{"but a minute after its second move", func(_ *Inputs, j *Running) { j.Age, j.Moves, j.Here = 4, 2, 59*time.Second }, 0},
		{"and no longer", func(_ *Inputs, j *Running) { j.Age, j.Moves, j.Here = 4, 2, time.Minute }, 2},
		{"a large young one stays longer", func(_ *Inputs, j *Running) { j.Age, j.Moves, j.Here, j.Memory = 4, 1, time.Second, 30<<20 }, 0},
		{"starved of memory, not idle", func(in *Inputs, j *Running) { in.Loads[0].MemStall, j.Use = 0.9, 0.01 }, 2},
		{"idle without memory", func(in *Inputs, j *Running) { in.Loads[0].MemStall, j.Use = 0.9, 0.001 }, 0},
		{"but not for ever", func(_ *Inputs, j *Running) { j.Age, j.Moves, j.Here = 1e6, 1<<62, settleMost }, 2},
		{"too large to pay", func(_ *Inputs, j *Running) { j.Memory = 4 << 30 }, 0},
		{"an old load", func(in *Inputs, _ *Running) { in.Loads[1].Age = 2 * StaleAfter }, 0},
		{"one is on its way there", func(in *Inputs, _ *Running) { in.Loads[1].PendingJobs = 1 }, 0},
		{"a policy without moves", func(in *Inputs, _ *Running) { in.Policy = EPVM }, 0},
		{"another processor there", func(in *Inputs, _ *Running) { in.Loads[1].Processor = "arm64" }, 0},
		{"another processor here", func(in *Inputs, _ *Running) { in.Loads[0].Processor = "arm64" }, 0},
		{"the same on both", func(in *Inputs, _ *Running) { in.Loads[0].Processor, in.Loads[1].Processor = "arm64", "arm64" }, 2},
		{"a drained node", func(in *Inputs, _ *Running) { in.Loads = in.Loads[1:] }, 0},
	} {
		in, jobs := crowd(2)
		in.Loads[2].Runnable, jobs[0].Fixed = 3, true
		c.change(&in, &jobs[1])
		which, d := new(Balancer).Best(0, in, jobs)
		if d.Chosen != c.to || (which == 1) != (c.to != 0) {
			t.Errorf("%s: job %d to %v, want %v", c.name, which, d.Chosen, c.to)
		}
		if _, err := Replay(d.Receipt()); c.to != 0 && err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// A job with six busy processes has three equal nodes to itself, and in some cases shares its own with other programs.
func TestJobDoesNotFleeFromItsOwnLoad(t *testing.T) {
	for _, c := range []struct {
		name               string
		cpus, job, all, on float64 // the node's CPUs, those that the job and all processes get, and the runnable threads
		moves              bool
	}{
		{"a whole CPU", 1, 1, 1, 6, false},
		{"a quota of a quarter", 0.25, 0.24, 0.25, 6, false},
		{"a cpuset of one CPU in four", 4, 1, 1.02, 6, false},
		{"a machine that other nodes keep busy", 0.67, 0.3, 0.4, 6, false},
		{"a command that runs for a moment", 2, 1.7, 2, 7, false},
		{"six other busy processes", 2, 1, 2, 12, true},
		{"the same under a quota", 0.5, 0.25, 0.5, 12, true},
	} {
		for _, p := range []Policy{Unum, EMosix, Mosix} {
			in, jobs := crowd(1)
			for i := range in.Loads {
				in.Loads[i].CPUs = c.cpus
			}
			in.Policy, in.Loads[0].Runnable, in.Loads[0].Used, jobs[0].Use = p, c.on, c.all/c.cpus, c.job
			if which, d := new(Balancer).Best(0, in, jobs); (which >= 0) != c.moves {
				t.Errorf("%s, %s: the job goes to %v with a demand of %g CPUs", c.name, p, d.Chosen, d.Inputs.Demand.CPUs)
			}
		}
	}
}

// A node with a share of an idle machine gives its jobs more CPUs than it reports. Neither job may take the other's load for its own.
func TestJobsThatGetMoreThanTheShareSpread(t *testing.T) {
	in, jobs := crowd(2)
	for i := range in.Loads {
		in.Loads[i].CPUs = 0.67
	}
	in.Loads[0].Used, jobs[0].Use, jobs[1].Use = 1, 0.9, 0.9
	if which, _ := new(Balancer).Best(0, in, jobs); which < 0 {
		t.Error("both jobs stay")
	}
}

// The balancer chooses the job for which Decide finds the largest gain.
func TestBalancerIsDecide(t *testing.T) {
	r, moves := rand.New(rand.NewPCG(1, 2)), 0
	for range 500 {
		in, jobs := crowd(1 + r.IntN(5))
		in.Policy = []Policy{Unum, EMosix, Mosix}[r.IntN(3)]
		for k := range jobs {
			jobs[k].Age, jobs[k].Memory = 1+500*r.Float64(), r.Uint64N(200<<20)
			if r.IntN(4) == 0 {
				jobs[k].NotOn = []ids.Node{2}
			}
			in.Loads[0].Ages.Add(jobs[k].Age, 1)
		}
		in.Loads[1].Runnable, in.Loads[2].Runnable = float64(r.IntN(4)), float64(r.IntN(4))
		which, got := new(Balancer).Best(0, in, jobs)
		best, want := -1, Decision{}
		for k, j := range jobs {
			in.Demand, in.NotOn = Demand{CPUs: 1, Age: j.Age, Memory: j.Memory}, j.NotOn
			if d := Decide(in); d.Gain() > want.Gain() {
				best, want = k, d
			}
		}
		if which != best || got.Chosen != want.Chosen {
			t.Fatalf("job %d to %v; Decide says %d to %v", which, got.Chosen, best, want.Chosen)
		}
		if which >= 0 {
			moves++
		}
	}
	if moves < 50 || moves > 450 {
		t.Errorf("%d of 500 move", moves)
	}
}

// A node whose moves are slow stops making them, and tries again later. The receipt holds the measured time.
func TestBalancerMeasuresMoves(t *testing.T) {
	var b Balancer
	in, jobs := crowd(2)
	_, first := b.Best(0, in, jobs)
	b.Moved(0, time.Hour, &first)
	which, d := b.Best(0, in, jobs)
	if which < 0 {
		t.Fatal("one stalled move prevents the next")
	}
	if again, err := Replay(d.Receipt()); err != nil || again.Gain() >= first.Gain() {
		t.Errorf("the gain after a slow move is %g, and was %g: %v", again.Gain(), first.Gain(), err)
	}
	for range 10 {
		b.Moved(0, 20*time.Second, &first)
	}
	if which, d := b.Best(0, in, jobs); which >= 0 {
		t.Errorf("a move of 20 s is worth it:\n%s", Explain(d))
	}
	if which, _ := b.Best(3*overheadHalfLife, in, jobs); which < 0 {
		t.Error("the slow moves are never forgotten")
	}

	// Copying memory is priced by the job's size, so it is no overhead.
	b, first.Inputs.Demand.Memory = Balancer{}, 1250e6
	if b.Moved(0, 10100*time.Millisecond, &first); math.Abs(b.overhead(0)-0.1) > 1e-9 {
		t.Errorf("overhead %g after copying for 10 s of 10.1", b.overhead(0))
	}
}

// A job that has a node to itself stays, however old it is and whatever hums there.
func TestBalancerBearsNoise(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for range 500 {
		in, jobs := crowd(1)
		jobs[0].Age, jobs[0].Use = 1e5*r.Float64(), 0.6+0.45*r.Float64()
		for i := range in.Loads {
			in.Loads[i].Runnable += 0.4 * r.Float64()
			in.Loads[i].Ended[0] = 1000
		}
		if which, d := new(Balancer).Best(0, in, jobs); which >= 0 {
			t.Fatal(Explain(d))
		}
	}
}

func TestBalancerRests(t *testing.T) {
	var b Balancer
	if b.Due(0, true) || b.Due(1, false) || b.Due(2, true) || !b.Due(3, true) {
		t.Error("a move is due at the second look in a row that finds one")
	}
	b.Moved(0, 0, &Decision{})
	if b.Due(1, true) || b.Due(restMoved-1, true) || b.Due(restMoved, true) || !b.Due(restMoved+1, true) {
		t.Error("after a move it rests, and begins to count anew")
	}
	if b.Confined(restMoved); !b.Resting(restMoved+restConfined-1) || b.Resting(restMoved+restConfined) {
		t.Error("it rests when the queue has no room")
	}
	b.Failed(0, 1)
	if b.Due(restMoved, true) || b.Due(restFailed-1, true) || b.Due(restFailed, true) || !b.Due(restFailed+1, true) {
		t.Error("after a failure it rests for longer")
	}
	in, jobs := crowd(2)
	for now, want := range map[time.Duration]int{restJob - 1: 1, restJob: 0} {
		if which, _ := b.Best(now, in, jobs); which != want {
			t.Errorf("at %v: job %d, want %d", now, which, want)
		}
	}
}

func TestGate(t *testing.T) {
	var g Gate
	if !g.Enter(0, 1) || g.Enter(0, 2) {
		t.Error("one at a time")
	}
	if g.Done(0, 2); g.Enter(gateFor-1, 2) || !g.Enter(gateFor, 2) {
		t.Error("who says nothing keeps the others out for a while, and only he can end that")
	}
	if g.Done(gateFor, 2); g.Enter(gateFor+gateRest-1, 3) || !g.Enter(gateFor+gateRest, 3) {
		t.Error("the next comes when the load shows the last")
	}
}

func TestCountAges(t *testing.T) {
	got := CountAges([]Running{{Age: 0.1}, {Age: 5, Use: 0.05}, {Age: 1, Use: 0.5}}, &Load{CPUs: 1, Runnable: 4})
	if got != (Ages{1, 0, 1}) {
		t.Errorf("%v: the idle one does not count, the one that is kept waiting does", got)
	}
}

// The paper's policies count jobs and ignore speed, so a quota of a part of a CPU must not change their prices.
func TestPartOfACPUIsOneSlowCPU(t *testing.T) {
	whole, _ := crowd(1)
	parts, _ := crowd(1)
	for i, cpus := range []float64{0.8, 0.4, 0.25} {
		whole.Loads[i].Speed, parts.Loads[i].CPUs = cpus, cpus
	}
	for _, p := range []Policy{EPVM, DPVM, EMosix} {
		whole.At, whole.Policy, parts.At, parts.Policy = 0, p, 0, p
		if a, b := Decide(whole), Decide(parts); !same(a, b) {
			t.Errorf("%s\n%s", Explain(a), Explain(b))
		}
	}
}
