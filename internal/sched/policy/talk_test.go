package policy

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestJobIsDrawnToItsPartner(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*Inputs, *Running)
		to     ids.Node // 0: it stays
		why    string
	}{
		{"it waits for leases", func(*Inputs, *Running) {}, 3, "shares written files with n3 (90% of its time)"},
		{"it waits for replies", func(_ *Inputs, j *Running) { j.Talk[0] = Traffic(3, 1<<20, 800, time.Millisecond, time.Second) }, 3, "exchanges 1 MiB/s with n3"},
		{"it fills the link", func(_ *Inputs, j *Running) { j.Use, j.Talk[0] = 0.5, Traffic(3, 100<<20, 0, 0, time.Second) }, 3, "exchanges 100 MiB/s with n3"},
		{"it seldom asks", func(_ *Inputs, j *Running) {
			j.Use, j.Talk[0] = 0.5, Traffic(3, 1000, 10, time.Millisecond, time.Second)
		}, 0, ""},
		{"it computes meanwhile", func(_ *Inputs, j *Running) { j.Use = 1 }, 0, ""},
		{"that node is crowded", func(in *Inputs, _ *Running) { in.Loads[2].Runnable, in.Loads[2].Ages[0] = 4, 4 }, 0, ""},
		{"that node only serves it", func(in *Inputs, _ *Running) { in.Loads[2].Used = 0.8 }, 3, "TALK"},
		{"a third node has a faster link", func(in *Inputs, j *Running) {
			in.Loads[1].NetMax, j.NotOn, j.Use, j.Talk[0] = 100*125e6, []ids.Node{3}, 0.5, Traffic(3, 100<<20, 0, 0, time.Second)
		}, 0, ""},
		{"its partner is here", func(_ *Inputs, j *Running) { j.Talk[0].Node = 1 }, 0, ""},
	} {
		in, jobs := crowd(1)
		jobs[0] = Running{Job: 1, Age: 0.1, Use: 0.02, Waited: 4, Talk: []Exchange{{Node: 3, Wait: 0.9, Files: true}}}
		c.change(&in, &jobs[0])
		_, d := new(Balancer).Best(0, in, jobs)
		if d.Chosen != c.to {
			t.Errorf("%s: it goes to %d, want %d", c.name, d.Chosen, c.to)
		} else if c.to != 0 {
			again, err := Replay(d.Receipt())
			if text := Explain(again); err != nil || !strings.Contains(text, c.why) {
				t.Errorf("%s: %v:\n%s", c.name, err, text)
			}
		}
	}
}

func TestPartnersStayTogether(t *testing.T) {
	in, jobs := crowd(5)
	for i := range in.Loads {
		in.Loads[i].CPUs = 4
	}
	for i := range jobs {
		jobs[i].Use, jobs[i].Fixed = 0.8, i > 1
	}
	jobs[0].Joined, jobs[1].Joined = Exchange{Node: 1, Wait: 0.9, Files: true}, Exchange{Node: 1, Wait: 0.9, Files: true}
	in.Loads[0].Runnable = 3
	if i, d := new(Balancer).Best(0, in, jobs[:3]); i >= 0 {
		t.Errorf("it leaves its partner for an idle node:\n%s", Explain(d))
	}
	jobs[1].Joined = jobs[1].Joined.Faded(4 * drawnHalfLife)
	if i, _ := new(Balancer).Best(0, in, jobs[:3]); i != 1 {
		t.Errorf("job %d moves, although job 1 has forgotten its partner", i)
	}
}

// A move gains the same on slow machines, and on nodes that have only a part of a CPU.
func TestGainIsRelative(t *testing.T) {
	gain := func(speed, cpus float64) float64 {
		in, jobs := crowd(2)
		for i := range in.Loads {
			in.Loads[i].Speed, in.Loads[i].CPUs = speed, cpus
		}
		jobs[0].Use, jobs[1].Use = cpus/2, cpus/2
		_, d := new(Balancer).Best(0, in, jobs)
		return d.Gain()
	}
	want := gain(1, 1)
	for _, c := range [][2]float64{{0.05, 1}, {3, 1}, {1, 0.05}} {
		if got := gain(c[0], c[1]); want == 0 || math.Abs(got-want) > 1e-9 {
			t.Errorf("gain %g at speed %g on %g CPUs, want %g", got, c[0], c[1], want)
		}
	}
}
