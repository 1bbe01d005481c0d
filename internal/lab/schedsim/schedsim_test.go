package schedsim

import (
	"math"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sched/policy"
)

// small returns a preset with few jobs.
func small(t *testing.T, name string) Preset {
	p, err := PresetOf(name)
	if err != nil {
		t.Fatal(err)
	}
	p.window /= 5
	return p
}

// Three jobs on two machines, the second half as fast. The first needs 4 CPU
// seconds and is alone for two; then the third shares its machine, needs 1 and ends
// after two seconds, in which the first gets 1; its last takes a second more: 5/4 and
// 2/1. The second job needs 3 and takes 6: 2. If the two have more memory than
// there is, each gets a twentieth: the third ends after 20 seconds, the first one later.
func TestByHand(t *testing.T) {
	sc := &Scenario{Machines: []Machine{{1, 1, 64}, {1, 0.5, 64}}, Network: 1, Jobs: []Job{
		{At: 0, CPU: 4, Memory: 30, Peer: 0}, {At: 1, CPU: 3, Memory: 1, Peer: 1}, {At: 2, CPU: 1, Memory: 30, Peer: 2}}}
	if r := Run(t.Context(), sc, policy.PVM, 0, nil); r.Slowdown != (5.0/4+6.0/3+2.0/1)/3 {
		t.Errorf("%v", r)
	}
	sc.Jobs[2].Memory = 40
	if r := Run(t.Context(), sc, policy.PVM, 0, nil); math.Abs(r.Slowdown-(23.0/4+6.0/3+20.0/1)/3) > 1e-12 {
		t.Errorf("thrashing: %v", r)
	}
	// The all-knowing one gives the fast machine to the second job when it comes, and
	// to the third: that takes 1 second, the second 3.5 and the first 6.25.
	if r := AllKnowing(t.Context(), sc); math.Abs(r.Slowdown-(6.25/4+3.5/3+1.0/1)/3) > 1e-12 {
		t.Errorf("all-knowing: %v", r)
	}
	// Three jobs of 2 CPU seconds share two CPUs and take 3; the all-knowing one does the
	// third when the others have ended.
	sc = &Scenario{Machines: []Machine{{2, 1, 64}}, Network: 1, Jobs: []Job{{CPU: 2, Peer: 0}, {CPU: 2, Peer: 1}, {CPU: 2, Peer: 2}}}
	if r, all := Run(t.Context(), sc, policy.PVM, 0, nil), AllKnowing(t.Context(), sc); math.Abs(r.Slowdown-3.0/2) > 1e-12 || math.Abs(all.Slowdown-(1.0+1+2)/3) > 1e-12 {
		t.Errorf("two CPUs: %v, all-knowing: %v", r, all)
	}
}

// Whatever happens, each job receives exactly its CPU seconds. What the machines
// gave is found again from the events alone.
func TestWorkIsConserved(t *testing.T) {
	for _, preset := range Presets()[:10] {
		for _, pol := range []policy.Policy{policy.Unum, policy.Mosix, policy.PVM} {
			sc := small(t, preset.Name).Scenario(7, 3)
			sc.Machines[0].CPUs = 2
			got := make([]float64, len(sc.Jobs))
			on := make([]int, len(sc.Jobs)) // machine + 1
			ended := make([]bool, len(sc.Jobs))
			last, moves := 0.0, 0
			r := Run(t.Context(), sc, pol, 3, func(e Event) {
				if e.At < last {
					t.Fatalf("%s, %s: time went from %g to %g", preset.Name, pol, last, e.At)
				}
				if e.At > last {
					count, memory := make([]int, len(sc.Machines)+1), make([]uint64, len(sc.Machines)+1)
					for k, m := range on {
						count[m]++
						memory[m] += sc.Jobs[k].Memory
					}
					for k, m := range on {
						if m == 0 {
							continue
						}
						share := sc.Machines[m-1].Speed * min(1, float64(sc.Machines[m-1].CPUs)/float64(count[m]))
						if memory[m] > sc.Machines[m-1].Memory {
							share /= 10
						}
						if p := sc.Jobs[k].Peer; p != k && !ended[p] && on[p] != m {
							share /= 1 + float64(sc.Jobs[k].Talk)/float64(sc.Network)
						}
						got[k] += share * (e.At - last)
					}
					last = e.At
				}
				switch e.What {
				case Started:
					on[e.Job] = e.Machine + 1
				case Left:
					on[e.Job], moves = 0, moves+1
				case Ended:
					on[e.Job], ended[e.Job] = 0, true
				}
			})
			for k := range sc.Jobs {
				if !ended[k] || math.Abs(got[k]/sc.Jobs[k].CPU-1) > 1e-6 {
					t.Fatalf("%s, %s: job %d received %g of %g CPU seconds", preset.Name, pol, k, got[k], sc.Jobs[k].CPU)
				}
			}
			if moves != r.Moves || moves == 0 && pol.Moves() {
				t.Errorf("%s, %s: %d moves, %d reported", preset.Name, pol, moves, r.Moves)
			}
		}
	}
}

// Every decision, new jobs and moves, can be written down and decided again.
func TestDecisionsReplay(t *testing.T) {
	n := 0
	for _, preset := range []string{"epvm-1998", "memory-unknown", "pairs", "data", "machines-100"} {
		for _, pol := range policy.Policies() {
			sc := small(t, preset).Scenario(1, 1)
			sc.Jobs = sc.Jobs[:min(len(sc.Jobs), 60)]
			Run(t.Context(), sc, pol, 1, func(e Event) {
				if e.What != Sent {
					return
				}
				n++
				d := policy.Decide(*e.Inputs)
				if int(d.Chosen)-1 != e.Machine {
					t.Fatalf("%s, %s: sent to n%d:\n%s", preset, pol, e.Machine+1, policy.Explain(d))
				}
				if _, err := policy.Replay(d.Receipt()); err != nil {
					t.Fatal(err)
				}
			})
		}
	}
	if n < 1000 {
		t.Fatalf("only %d decisions", n)
	}
}

// Simulated machines are damped as daemons are. Two crowded machines see the same idle one.
func TestMovesAreDamped(t *testing.T) {
	sc := &Scenario{Machines: []Machine{{1, 1, mib}, {1, 1, mib}, {4, 1, mib}}, Network: 1, Overhead: 0.25}
	for k := range 4 {
		sc.Jobs = append(sc.Jobs, Job{CPU: 100, Home: k / 2, Peer: k})
	}
	var left []float64
	Run(t.Context(), sc, policy.Mosix, 0, func(e Event) {
		if e.What == Left {
			left = append(left, e.At)
		}
	})
	// A job could have used a CPU second after 1 s, and the second look moves it. The destination then rests for 1.5 s.
	if len(left) < 2 || left[0] != 2 || left[1] != 4 {
		t.Errorf("moves at %v, want the first two at 2 s and 4 s", left)
	}
}

func TestSameSeedSameOutcome(t *testing.T) {
	p := small(t, "epvm-1998")
	play := func(procs int) []Outcome {
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(procs))
		out, err := Compare(t.Context(), 6, func(i int) *Scenario { return p.Scenario(5, uint64(i)) }, policy.Policies(), nil)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	if a, b := play(1), play(3); !reflect.DeepEqual(a, b) {
		t.Fatalf("%+v\n%+v", a, b)
	}
}

// The order of the paper: without looking it is worst, static placement by price
// comes near to migration; and ours is ahead, also where memory binds.
func TestThePublishedOrder(t *testing.T) {
	mean := func(preset string, n int) map[policy.Policy]float64 {
		p, err := PresetOf(preset)
		if err != nil {
			t.Fatal(err)
		}
		out, err := Compare(t.Context(), n, func(i int) *Scenario { return p.Scenario(1001, uint64(i)) },
			[]policy.Policy{policy.Unum, policy.EPVM, policy.DPVM, policy.Mosix, policy.EMosix, policy.LeastLoadedSpeed, policy.PVM, Known}, nil)
		if err != nil {
			t.Fatal(err)
		}
		m := map[policy.Policy]float64{}
		for _, o := range out {
			m[o.Policy] = o.Mean
		}
		return m
	}
	m := mean("epvm-1998", 20)
	others := min(m[policy.EPVM], m[policy.DPVM], m[policy.Mosix], m[policy.EMosix], m[policy.LeastLoadedSpeed])
	if m[policy.PVM] < m[policy.EPVM]*1.1 || m[policy.EPVM] > 1.15*m[policy.Mosix] || m[policy.Unum] > 0.95*others || m[Known] > m[policy.Unum] {
		t.Errorf("%v", m)
	}
	if m := mean("memory-moderate", 10); m[policy.Unum] > 0.9*m[policy.LeastLoadedSpeed] {
		t.Errorf("memory: %v", m)
	}
}

func TestReadTrace(t *testing.T) {
	machines := []Machine{{1, 1, 2 * mib}, {1, 1, mib}}
	const line = " 2 10 5 100 2 90 2048 2 -1 -1 1 3 1 1 1 -1 -1 -1\n"
	jobs, err := ReadTrace(strings.NewReader("\ufeff; Version: 2.2\n"+line+" 3 5 0 -1 1 -1 -1 1 -1 -1 5 1 1 1 1 -1 -1 -1\n"), "t", machines)
	if want := (Job{ID: 2, At: 10, CPU: 90, Memory: 2 << 20, Home: 1, Request: &Request{UID: 3}}); err != nil || len(jobs) != 2 || !reflect.DeepEqual(jobs[1], want) {
		t.Errorf("%+v, %v", jobs, err)
	}
	if sc := Part(jobs, machines, 1, 2); len(sc.Jobs) != 1 || sc.Jobs[0].At != 0 || Run(t.Context(), sc, policy.Unum, 0, nil).Slowdown < 1 {
		t.Errorf("%+v", sc)
	}
	own := `[{"id":7,"home":"n3","cpu_seconds":2.5,"rss_bytes":0,"started":"2026-01-02T03:04:05.5Z","ended":"2026-01-02T03:05:05Z"},
		{"id":8,"home":"n1","cpu_seconds":1,"started":"2026-01-02T03:04:05Z"}]`
	if jobs, err := ReadTrace(strings.NewReader("\ufeff"+own), "t", make([]Machine, 4)); err != nil || len(jobs) != 1 || jobs[0].ID != 7 || jobs[0].CPU != 2.5 || jobs[0].Home != 2 {
		t.Errorf("%+v, %v", jobs, err)
	}
	for text, say := range map[string]string{
		"":        "empty",
		"1 2 3\n": "t:1: 3 fields",
		line + strings.Replace(line, "90", "x", 1):                                            "t:2: field 6",
		strings.Replace(line, "90", "1e9", 1):                                                 "t:1: a job of 1e+09 seconds",
		strings.Replace(line, "90", "NaN", 1):                                                 "t:1: field 6",
		strings.Replace(line, "100 2 ", "100 999999999 ", 1):                                  "more than 4096",
		line + strings.Replace(strings.Replace(line, " 2 10", " 9 10", 1), "2048", "2049", 1): "number 9, needs 3 MiB of memory; the largest machine has 2",
		"; nothing\n":  "no job",
		`[{"id":7}]`:   "job 7",
		"[1]":          "a job is not an object; the output of unum ps --all --json",
		`[{"id":"7"}]`: `near byte 10, the value of "id" is not a whole number from 0`,
		`[{"home":1}]`: `the value of "home" is not a string`,
		`[{"id":7`:     "ends in the middle",
		`[{id:7}]`:     "not JSON near byte 3",
		`[{"id":7,"home":"n1","cpu_seconds":1,"ended":"x","started":"today"}]`: `started is "today"`,
	} {
		if _, err := ReadTrace(strings.NewReader(text), "t", machines); !errs.Has(err, errs.Invalid) || !strings.Contains(err.Error(), say) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
