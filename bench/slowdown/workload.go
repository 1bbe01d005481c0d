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
	jobs       = 18   // in a workload
	window     = 55.0 // seconds in which they arrive, at scale 1
	shortest   = 1.5  // CPU seconds of the shortest job, at scale 1
	longest    = 16.0 // CPU seconds of the longest job, at scale 1
	simulation = 20   // runs with different tie-breaks, of which a prediction is the mean
)

// workload is a kind of scenario.
type workload struct {
	name              string
	scale             float64 // multiplies all times
	smallest, largest uint64  // bytes of a job's data

	// limits are the nodes' bytes of memory, without swap; nil: they have their shares of the machine's. With limits, a job
	// grows to its size during the first half of its work, and is run again if the kernel kills it.
	limits []uint64
}

var workloads = []workload{
	{name: "short", scale: 1, smallest: 2 << 20, largest: 36 << 20},
	{name: "long", scale: 10, smallest: 2 << 20, largest: 36 << 20},
	{name: "memory", scale: 10, smallest: 160 << 20, largest: 640 << 20, limits: []uint64{1280 << 20, 1024 << 20, 768 << 20}},
}

// share returns the part of the machine that a node has.
func share(node int) float64 { return speeds[node] / float64(runtime.NumCPU()) }

// memory returns the bytes that a node reports.
func (w workload) memory(node int) uint64 {
	var machine unix.Sysinfo_t
	must(0, unix.Sysinfo(&machine))
	bytes := uint64(float64(machine.Totalram) * float64(machine.Unit) * share(node))
	if w.limits != nil {
		return min(bytes, w.limits[node])
	}
	return bytes
}

// scenario returns many short jobs and a few long ones, in random order and at random times. Their lengths, and
// independently their sizes, are the quantiles of the law that half of the jobs that reach x reach 2x, so every seed
// gives the same total.
func (w workload) scenario(seed uint64) *schedsim.Scenario {
	rng, sizes := rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, 1)).Perm(jobs)
	sc := &schedsim.Scenario{Network: 125e6}
	for i, s := range speeds {
		sc.Machines = append(sc.Machines, schedsim.Machine{CPUs: 1, Speed: s, Memory: w.memory(i)})
	}
	for i, k := range rng.Perm(jobs) {
		sc.Jobs = append(sc.Jobs, schedsim.Job{ID: i, Peer: i, At: w.scale * (float64(i) + rng.Float64()) * window / jobs,
			CPU: w.scale * min(shortest*jobs/float64(k+1), longest), Memory: min(w.smallest*jobs/uint64(sizes[i]+1), w.largest)})
	}
	return sc
}

// predictable reports whether the simulator models a workload under a way. It has no Slurm, and its machines swap
// where a lab's nodes kill a job.
func (w workload) predictable(way way) bool { return way.policy != "" && w.limits == nil }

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

// burn uses so much CPU time, and fills so many bytes: at once, or with grow during the first half of that time. It adds
// up steps, because a migration resets the CPU clock.
func burn(cpu time.Duration, bytes uint64, grow bool) {
	if grow { // the kernel is to kill a job, and not the node's daemon
		must(0, os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0))
	}
	data, filled := make([]byte, bytes), 0
	var last int64
	for used := time.Duration(0); used < cpu; {
		size := len(data)
		if grow {
			size = int(float64(size) * min(2*float64(used)/float64(cpu), 1))
		}
		for ; filled < size; filled += os.Getpagesize() {
			data[filled] = 1
		}
		for began := time.Now(); time.Since(began) < time.Millisecond; {
		}
		var now unix.Timespec
		must(0, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now))
		used, last = used+time.Duration(max(now.Nano()-last, 0)), now.Nano()
	}
	runtime.KeepAlive(data)
}
