// Command slowdown is the part of bench/slowdown/run that plays workloads in the simulator and on a lab.
// Without -lab it only prints the predictions.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/lab/schedsim"
	"github.com/unum-os/unum/internal/sched/policy"
)

// speeds are the nodes' CPU quotas. Together they leave a two-core machine room for the harness.
var speeds = []float64{0.8, 0.4, 0.25}

const (
	jobs       = 18   // in the workload
	window     = 55.0 // seconds in which they arrive
	shortest   = 1.5  // CPU seconds of the shortest job
	longest    = 16.0 // CPU seconds of the longest job
	tolerance  = 0.25 // by which a result may differ from its prediction
	simulation = 20   // runs with different tie-breaks, of which a prediction is the mean
)

// way is a way of scheduling.
type way struct {
	name   string
	policy policy.Policy
	moves  bool
}

var ways = []way{{"round-robin", policy.RoundRobin, false}, {"e-pvm", policy.EPVM, false}, {"mosix", policy.Mosix, true},
	{"e-mosix", policy.EMosix, true}, {"placement", policy.Unum, false}, {"migration", policy.Unum, true}}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

// workload returns many short jobs and a few long ones, in random order and at random times. Their lengths are the
// quantiles of the law that half of the jobs that reach t seconds reach 2t, so every seed gives the same total.
func workload(seed uint64) *schedsim.Scenario {
	rng := rand.New(rand.NewPCG(seed, 0))
	sc := &schedsim.Scenario{Network: 125e6}
	for _, s := range speeds {
		sc.Machines = append(sc.Machines, schedsim.Machine{CPUs: 1, Speed: s, Memory: 4 << 30})
	}
	for i, k := range rng.Perm(jobs) {
		cpu := min(shortest*jobs/float64(k+1), longest)
		sc.Jobs = append(sc.Jobs, schedsim.Job{ID: i, Peer: i, At: (float64(i) + rng.Float64()) * window / jobs, CPU: cpu, Memory: 8 << 20})
	}
	return sc
}

// predict returns the simulator's mean slowdown and number of moves.
func predict(sc schedsim.Scenario, w way) (slowdown, moves float64) {
	sc.Stay = !w.moves
	for seed := range uint64(simulation) {
		r := schedsim.Run(context.Background(), &sc, w.policy, seed, nil)
		slowdown, moves = slowdown+r.Slowdown/simulation, moves+float64(r.Moves)/simulation
	}
	return slowdown, moves
}

// burn uses so much CPU time. It adds up steps, because a migration resets the CPU clock.
func burn(left time.Duration) {
	var last int64
	for left > 0 {
		for began := time.Now(); time.Since(began) < time.Millisecond; {
		}
		var now unix.Timespec
		must(0, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now))
		left, last = left-time.Duration(max(now.Nano()-last, 0)), now.Nano()
	}
}

// outcome is the mean over the workloads for one way.
type outcome struct {
	slowdowns                  []float64
	predicted, moves, expected float64
}

// interval returns the mean of xs, and half the width of its 95% confidence interval.
func interval(xs []float64) (mean, half float64) {
	n, squares := float64(len(xs)), 0.0
	for _, x := range xs {
		mean += x / n
	}
	for _, x := range xs {
		squares += (x - mean) * (x - mean)
	}
	student := []float64{math.NaN(), 12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26}
	return mean, student[min(len(xs), len(student))-1] * math.Sqrt(squares/(n-1)/n)
}

// report prints the outcomes, and reports whether they agree with the simulator.
func report(chosen []way, outcomes []outcome) bool {
	fmt.Printf("%-14s %14s %9s %6s  %s\n", "mean slowdown", "measured", "predicted", "ratio", "moves (predicted)")
	near, ordered := true, true
	for i, o := range outcomes {
		m, half := interval(o.slowdowns)
		fmt.Printf("%-14s %7.2f ± %4.2f %9.2f %6.2f  %.0f (%.0f)\n", chosen[i].name, m, half, o.predicted, m/o.predicted, o.moves, o.expected)
		near = near && math.Abs(m/o.predicted-1) <= tolerance
		for _, other := range outcomes[:i] {
			theirs, _ := interval(other.slowdowns)
			ordered = ordered && (theirs < m) == (other.predicted < o.predicted)
		}
	}
	fmt.Printf("in the simulator's order: %v; each within %g%% of its prediction: %v\n", ordered, 100*tolerance, near)
	return near && ordered
}

func main() {
	unum := flag.String("unum", "", "path of the unum program")
	name := flag.String("lab", "", "name of a fresh lab of three nodes")
	seed := flag.Uint64("seed", 1, "seed of the first workload")
	runs := flag.Uint64("runs", 3, "number of workloads; each takes about 80 s for each way")
	names := flag.String("ways", "round-robin,placement,migration", "ways to compare; there are also e-pvm, mosix and e-mosix")
	cpu := flag.Duration("burn", 0, "be a job that uses so much CPU time")
	flag.Parse()
	if *cpu > 0 {
		burn(*cpu)
		return
	}
	var chosen []way
	for name := range strings.SplitSeq(*names, ",") {
		i := slices.IndexFunc(ways, func(w way) bool { return w.name == name })
		if i < 0 {
			log.Fatalf("unknown way %q", name)
		}
		chosen = append(chosen, ways[i])
	}
	if *runs == 0 {
		log.Fatal("-runs must be at least 1")
	}
	fmt.Printf("%d jobs of %g to %g CPU seconds in %g s, on nodes of %v CPUs\n", jobs, shortest, longest, window, speeds)
	var c *cluster
	overhead := 0.0
	if *name != "" {
		c = openCluster(*unum, *name)
		overhead = c.timeMoves()
		fmt.Printf("a migration takes %.2f s\n", overhead)
	}
	outcomes, n := make([]outcome, len(chosen)), float64(*runs)
	for run := range *runs {
		sc := workload(*seed + run)
		sc.Overhead = overhead
		for i, w := range chosen {
			p, expected := predict(*sc, w)
			fmt.Printf("seed %d, %s: predicted %.2f with %.0f moves", *seed+run, w.name, p, expected)
			if c != nil {
				m, moves := c.play(sc, w)
				fmt.Printf(", measured %.2f with %d", m, moves)
				o := &outcomes[i]
				*o = outcome{append(o.slowdowns, m), o.predicted + p/n, o.moves + float64(moves)/n, o.expected + expected/n}
			}
			fmt.Println()
		}
	}
	if c != nil && !report(chosen, outcomes) {
		os.Exit(1)
	}
}
