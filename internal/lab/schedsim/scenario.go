package schedsim

import (
	"math/rand/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/policy"
)

// mib is a MiB, in bytes.
const mib = 1 << 20

// Machine is a machine of a scenario.
type Machine struct {
	CPUs   int
	Speed  float64 // CPU seconds that each gives in a second
	Memory uint64  // bytes
}

// Job is a job of a scenario: one process.
type Job struct {
	ID     int     // for people: its number in the scenario, or in the trace that it is from
	At     float64 // seconds after the beginning at which it arrives
	CPU    float64 // CPU seconds that it needs
	Memory uint64  // bytes
	Home   int     // the machine where it is asked for
	Data   uint64  // bytes that it reads before it begins to compute
	DataAt int     // the machine where they lie
	Peer   int     // the job that it talks with; its own number: none
	Talk   uint64  // bytes that it exchanges with it in a CPU second

	Idle    float64  // seconds that it also spends waiting for I/O, after it has computed
	Stated  uint64   // bytes of memory that it asks for; see Scenario.Unknown
	Request *Request // nil: it asks the queue for one CPU and its memory
}

// Request is what a user asks of the queue. Consecutive processes with the same Request and arrival are one
// submission, and those among them with the same ID are one task.
type Request struct {
	queuestate.Request // if Nodes is 0, each task asks for the CPUs and memory of its processes

	UID   uint32
	Limit uint32 // of tasks at a time; 0: none
}

// Scenario is what every policy is given alike.
type Scenario struct {
	Machines []Machine
	Jobs     []Job  // by arrival
	Network  uint64 // bytes a second between two machines
	Known    int    // how many other machines a machine knows; 0: all
	Unknown  bool   // until a job runs, only its stated memory is known
	Stay     bool   // no job moves, as with the balancer off

	Overhead float64 // seconds that a migration takes besides copying memory; 0: a tenth

	Shortest   float64               // seconds; for its slowdown, a shorter job is padded to this length
	Capacities []queuestate.Capacity // what each machine offers to the queue; nil: its CPUs and memory
	Placement  policy.Policy         // by which the queue chooses among nodes; empty: the default
}

// slowdown returns that of a job which has done its computing so many seconds after its arrival. best is the speed of
// the fastest CPU.
func (sc *Scenario) slowdown(j *Job, seconds, best float64) float64 {
	rest := max(j.Idle, sc.Shortest-j.CPU/best)
	return (seconds + rest) * best / (j.CPU + rest*best)
}

// Preset is a law by which scenarios are drawn.
type Preset struct {
	Name, About string

	machines int     // how many, of the kinds in lab in turn
	known    int     // Scenario.Known
	unknown  bool    // Scenario.Unknown
	window   float64 // seconds in which jobs arrive
	every    float64 // mean seconds between arrivals
	batch    int     // jobs that arrive at once
	cpu      pareto  // CPU seconds
	memory   pareto  // MiB
	parallel float64 // part of the jobs that need ten times as much, in 1 to 20 processes
	data     pareto  // MiB that a job reads, from one of the first two machines
	talk     float64 // part of the network that a job and its predecessor take, each second one
}

// pareto is the law of min/u, u uniform in (0,1], cut off at max.
type pareto struct{ min, max float64 }

func (p pareto) draw(r *rand.Rand) float64 { return min(p.min/(1-r.Float64()), p.max) }

// lab is the paper's cluster: three Pentium Pro 200, two Pentium 133, a laptop of 90 MHz.
var lab = []Machine{{1, 1, 64 * mib}, {1, 1, 64 * mib}, {1, 1, 64 * mib}, {1, 0.665, 32 * mib}, {1, 0.665, 32 * mib}, {1, 0.45, 24 * mib}}

// network is the speed of the paper's network, in bytes a second.
const network = 8 * mib

// Presets returns all presets, the default first.
func Presets() []Preset {
	heavy, light := pareto{40, 10000}, pareto{4, 10000}
	easy := pareto{0.25, 9}
	return []Preset{
		{Name: "epvm-1998", About: "the E-PVM paper's six machines, with demands fitted to its results for PVM and E-PVM",
			machines: 6, window: 1000, every: 10, cpu: heavy, memory: easy},
		{Name: "epvm-printed", About: "the same machines, with the demands as printed in the paper, including parallel jobs",
			machines: 6, window: 1000, every: 10, cpu: pareto{2, 1e6}, memory: pareto{0.64, 1e6}, parallel: 0.05},
		{Name: "memory", About: "like epvm-1998, but memory is scarce",
			machines: 6, window: 1000, every: 10, cpu: heavy, memory: pareto{0.5, 24}},
		{Name: "memory-unknown", About: "like memory, but a job's memory demand is unknown until it runs",
			machines: 6, window: 1000, every: 10, cpu: heavy, memory: pareto{0.5, 24}, unknown: true},
		{Name: "memory-moderate", About: "like moderate, but memory is very scarce",
			machines: 6, window: 3000, every: 10, cpu: light, memory: pareto{4, 32}},
		{Name: "moderate", About: "four fifths of the CPUs busy for 50 minutes",
			machines: 6, window: 3000, every: 10, cpu: light, memory: easy},
		{Name: "bursts", About: "like moderate, but jobs arrive twenty at a time",
			machines: 6, window: 3000, every: 200, batch: 20, cpu: light, memory: easy},
		{Name: "parallel", About: "every fourth job has 1 to 20 processes",
			machines: 6, window: 1000, every: 30, cpu: pareto{2, 1000}, memory: easy, parallel: 0.25},
		{Name: "data", About: "jobs read large inputs, stored on two of the machines",
			machines: 6, window: 3000, every: 10, cpu: light, memory: easy, data: pareto{8, 800}},
		{Name: "pairs", About: "every second job communicates with the previous job",
			machines: 6, window: 3000, every: 12, cpu: light, memory: easy, talk: 0.5},
		{Name: "machines-100", About: "100 machines; each placement considers seven",
			machines: 100, known: 6, window: 600, every: 0.5, cpu: light, memory: easy},
		{Name: "machines-1000", About: "1,000 machines; each placement considers ten",
			machines: 1000, known: 9, window: 200, every: 0.04, cpu: light, memory: easy},
	}
}

// PresetOf returns the preset of a name.
func PresetOf(name string) (Preset, error) {
	names := ""
	for _, p := range Presets() {
		if p.Name == name {
			return p, nil
		}
		names += " " + p.Name
	}
	return Preset{}, errs.E(errs.Invalid, "simulate", name, "no such preset; there are%s", names)
}

// Scenario draws the scenario of a number: the same for the same seed.
func (p Preset) Scenario(seed, number uint64) *Scenario {
	r := rand.New(rand.NewPCG(seed, number))
	s := &Scenario{Network: network, Known: p.known, Unknown: p.unknown}
	for i := range p.machines {
		s.Machines = append(s.Machines, lab[i%len(lab)])
	}
	for t := r.ExpFloat64() * p.every; t < p.window; t += r.ExpFloat64() * p.every {
		for range max(p.batch, 1) {
			p.arrival(r, s, t)
		}
	}
	if len(s.Jobs) == 0 { // a window without a job: one in e^10 at most
		p.arrival(r, s, 0)
	}
	return s
}

// arrival adds one job, which may be of several processes.
func (p Preset) arrival(r *rand.Rand, s *Scenario, t float64) {
	cpu, parts := p.cpu.draw(r), 1
	if p.parallel > 0 && r.Float64() < p.parallel {
		parts = 1 + r.IntN(20)
		cpu = min(10*cpu, p.cpu.max) / float64(parts)
	}
	home := r.IntN(p.machines)
	for range parts {
		i := len(s.Jobs)
		j := Job{ID: i, At: t, CPU: cpu, Memory: uint64(p.memory.draw(r) * mib), Home: home, Peer: i}
		if p.data.min > 0 {
			j.Data, j.DataAt = uint64(p.data.draw(r)*mib), r.IntN(2)
		}
		if p.talk > 0 && i%2 == 1 {
			j.Peer, j.Talk = i-1, uint64(p.talk*network)
			s.Jobs[i-1].Peer, s.Jobs[i-1].Talk = i, j.Talk
		}
		s.Jobs = append(s.Jobs, j)
	}
}
