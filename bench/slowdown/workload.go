package main

import (
	"context"
	"math/rand/v2"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/lab/schedsim"
)

// speeds are the nodes' CPU quotas. Together they leave a two-core machine room for the harness.
var speeds = []float64{0.8, 0.4, 0.25}

const (
	jobs       = 18      // in the workload
	window     = 55.0    // seconds in which they arrive
	shortest   = 1.5     // CPU seconds of the shortest job
	longest    = 16.0    // CPU seconds of the longest job
	smallest   = 2 << 20 // bytes of data of the smallest job
	simulation = 20      // runs with different tie-breaks, of which a prediction is the mean
)

// workload returns many short jobs and a few long ones, in random order and at random times. Their lengths, and
// independently their sizes, are the quantiles of the law that half of the jobs that reach x reach 2x, so every seed
// gives the same total. scale multiplies all times.
func workload(seed uint64, scale float64) *schedsim.Scenario {
	rng, sizes := rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, 1)).Perm(jobs)
	sc := &schedsim.Scenario{Network: 125e6}
	for _, s := range speeds {
		sc.Machines = append(sc.Machines, schedsim.Machine{CPUs: 1, Speed: s, Memory: 4 << 30})
	}
	for i, k := range rng.Perm(jobs) {
		sc.Jobs = append(sc.Jobs, schedsim.Job{ID: i, Peer: i, At: scale * (float64(i) + rng.Float64()) * window / jobs,
			CPU: scale * min(shortest*jobs/float64(k+1), longest), Memory: smallest * jobs / uint64(sizes[i]+1)})
	}
	return sc
}

// calibration is what the simulator is told about the lab.
type calibration struct {
	speeds   []float64 // what the daemons leave of the quotas
	overhead float64   // seconds that a migration takes; 0: the simulator's default
}

// predict returns the simulator's mean slowdown and number of moves.
func (c calibration) predict(sc *schedsim.Scenario, w way) (slowdown, moves float64) {
	sc.Stay, sc.Overhead = !w.moves, c.overhead
	for i, s := range c.speeds {
		sc.Machines[i].Speed = s
	}
	for seed := range uint64(simulation) {
		r := schedsim.Run(context.Background(), sc, w.policy, seed, nil)
		slowdown, moves = slowdown+r.Slowdown/simulation, moves+float64(r.Moves)/simulation
	}
	return slowdown * speeds[0] / c.speeds[0], moves // relative to the quota, as the measurements are
}

// burn fills so many bytes and uses so much CPU time. It adds up steps, because a migration resets the CPU clock.
func burn(left time.Duration, bytes uint64) {
	data := make([]byte, bytes)
	for i := 0; i < len(data); i += os.Getpagesize() {
		data[i] = 1
	}
	var last int64
	for left > 0 {
		for began := time.Now(); time.Since(began) < time.Millisecond; {
		}
		var now unix.Timespec
		must(0, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now))
		left, last = left-time.Duration(max(now.Nano()-last, 0)), now.Nano()
	}
	runtime.KeepAlive(data)
}
