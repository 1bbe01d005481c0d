package policy

import (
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
		{"young", func(_ *Inputs, j *Running) { j.Age = 0.5 }, 0},
		{"idle", func(_ *Inputs, j *Running) { j.Use = 0.01 }, 0},
		{"fixed", func(_ *Inputs, j *Running) { j.Fixed = true }, 0},
		{"not wanted there", func(_ *Inputs, j *Running) { j.NotOn = []ids.Node{2} }, 0},
		{"has just come", func(_ *Inputs, j *Running) { j.Moves, j.Here = 1, settleFor-1 }, 0},
		{"came a while ago", func(_ *Inputs, j *Running) { j.Moves, j.Here = 1, settleFor }, 2},
		{"has moved often", func(_ *Inputs, j *Running) { j.Moves, j.Here = 3, 2*settleFor }, 0},
		{"but not for ever", func(_ *Inputs, j *Running) { j.Moves, j.Here = 1<<62, settleMost }, 2},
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

// The balancer chooses the job and the node that the simulator does.
func TestBalancerIsMove(t *testing.T) {
	r, moves := rand.New(rand.NewPCG(1, 2)), 0
	for range 500 {
		in, jobs := crowd(1 + r.IntN(5))
		in.Policy = []Policy{Unum, EMosix, Mosix}[r.IntN(3)]
		var ask []Demand
		for k := range jobs {
			jobs[k].Age, jobs[k].Memory = 1+500*r.Float64(), r.Uint64N(200<<20)
			in.Loads[0].Ages.Add(jobs[k].Age, 1)
			ask = append(ask, Demand{CPUs: 1, Age: jobs[k].Age, Memory: jobs[k].Memory})
		}
		in.Loads[1].Runnable, in.Loads[2].Runnable = float64(r.IntN(4)), float64(r.IntN(4))
		which, d := new(Balancer).Best(0, in, jobs)
		in = sane(in)
		if k, to := Move(&in, ask); k != which || to != d.Chosen {
			t.Fatalf("job %d to %v; Move says %d to %v", which, d.Chosen, k, to)
		}
		if which >= 0 {
			moves++
		}
	}
	if moves < 50 || moves > 450 {
		t.Errorf("%d of 500 move", moves)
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
	b.Moved(0)
	if b.Due(1, true) || b.Due(restMoved-1, true) || b.Due(restMoved, true) || !b.Due(restMoved+1, true) {
		t.Error("after a move it rests, and begins to count anew")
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
