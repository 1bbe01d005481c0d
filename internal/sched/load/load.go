package load

import (
	"context"
	"log/slog"
	"math"
	"os"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Every is the time between samples: short enough that a home's picture is less
// than a second old, long enough to cost nothing.
const Every = 500 * time.Millisecond

// TellEvery is how often small changes of a load are told, in a small cluster.
const TellEvery = time.Second

// What must have changed of a load for others to be told before TellEvery.
const (
	tellRunnable = 0.5      // a change of the running threads by so much is told at once
	tellUsed     = 0.05     // a change of the CPUs in use is told at once
	tellStall    = 0.05     // a change of the part of the time in which something waits for memory is told at once
	tellMemory   = 64 << 20 // a change of the memory in use, in bytes is told at once
	tellDisk     = 16 << 20 // a change of the disk in use, in bytes is told at once
	tellNet      = 1 << 20  // a change of the network's use, in bytes a second is told at once
)

// Changed reports whether now says something that others should know before
// TellEvery has passed since they were told old: what changes a price visibly,
// and disk space, by which writers are stopped.
func Changed(old, now policy.Load) bool {
	apart := func(a, b, by float64) bool { return math.Abs(a-b) >= by }
	bytes := func(a, b, by uint64) bool { return max(a, b)-min(a, b) >= by }
	return old.Node != now.Node || old.CPUs != now.CPUs || old.Speed != now.Speed || old.MemTotal != now.MemTotal ||
		old.DiskTotal != now.DiskTotal || old.NetMax != now.NetMax || old.Reclaimed != now.Reclaimed || len(old.Disks.Problems) != len(now.Disks.Problems) ||
		apart(old.Runnable, now.Runnable, tellRunnable) || apart(old.Used, now.Used, tellUsed) || apart(old.MemStall, now.MemStall, tellStall) ||
		bytes(old.MemUsed, now.MemUsed, tellMemory) || bytes(old.DiskUsed, now.DiskUsed, tellDisk) || bytes(old.NetUsed, now.NetUsed, tellNet)
}

// slowEvery is the number of samples between looks at what seldom changes:
// limits of control groups and speeds of interfaces.
const slowEvery = 20

// saturated is the use of the CPUs from which a single count of running threads
// is believed.
const saturated = 0.8

// Usage is what the jobs of this node use.
type Usage struct {
	Jobs   int           // running now
	CPU    time.Duration // used so far, that of ended jobs included
	Memory uint64        // bytes held now
}

// Config sets up a Meter.
type Config struct {
	// WholeGPUs, if set, counts NVIDIA's GPUs without those in MIG mode.
	WholeGPUs func() uint32

	Node ids.Node
	Dir  string // whose disk is reported: the node's data directory
	// Share, between 0 and 1, is this node's part of a machine that several nodes
	// share; 0: it has the machine for itself.
	Share float64
	// Jobs is the path of the control group (version 2) that holds the node's jobs. Its limits
	// count, and those above it. Empty: those of this process.
	Jobs string
	// Resources overrides the detected capacity, where it is not zero, and adds named resources.
	Resources queuestate.Amount
	// Own returns the use of the node's own jobs: never less than that is
	// reported. May be nil. Called by the goroutine that samples.
	Own func() Usage
	Log *slog.Logger

	proc string // "/proc" but in tests
	dev  string // "/dev" but in tests
	nets string // "/sys/class/net" but in tests

	speed func() float64 // cpuSpeed but in tests
}

// Meter measures this node. One goroutine may use it, except for Capacity.
type Meter struct {
	cfg   Config
	proc  *procinfo.Machine
	cpus  float64 // of the machine
	speed float64
	group *groups

	capacity atomic.Pointer[queuestate.Capacity] // nil: unknown

	samples  int
	last     counters
	lastRun  float64
	threaded map[int]time.Duration // CPU time by PID: only the threads of processes that compute are looked at
	cards    []string              // network interfaces that count; nil: all
	netMax   uint64
	cpuLimit limit
	memLimit limit
	warned   map[string]bool
}

// counters are the running totals that a sample takes differences of.
type counters struct {
	at   clock.Instant
	cpu  procinfo.CPUTimes // of the machine
	used time.Duration     // of CPU: of the control group, or of the processes in sight
	own  time.Duration
	net  uint64
}

// New returns a Meter; it takes the first readings and a millisecond or two to
// measure the speed of a CPU.
func New(cfg Config) *Meter {
	if cfg.proc == "" {
		cfg.proc = "/proc"
	}
	if cfg.dev == "" {
		cfg.dev = "/dev"
	}
	if cfg.nets == "" {
		cfg.nets = "/sys/class/net"
	}
	if cfg.speed == nil {
		cfg.speed = cpuSpeed
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	m := &Meter{cfg: cfg, cpus: float64(runtime.NumCPU()), warned: map[string]bool{}}
	m.proc = procinfo.NewMachine(cfg.proc, m.warn)
	m.group = findCgroup(cfg.proc)
	if g := m.group; g != nil && g.v2 && cfg.Jobs != "" && cfg.Share == 0 {
		g.cpu.rel, g.cpuacct.rel, g.memory.rel = cfg.Jobs, cfg.Jobs, cfg.Jobs
	}
	m.Sample(clock.Now())
	return m
}

// Run takes a sample at once and then one every Every, and gives each to
// publish, until ctx ends.
func (m *Meter) Run(ctx context.Context, publish func(policy.Load)) error {
	t := time.NewTicker(Every)
	defer t.Stop()
	for {
		publish(m.Sample(clock.Now()))
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		}
	}
}

// Sample measures. Rates are over the time since the sample before.
func (m *Meter) Sample(now clock.Instant) policy.Load {
	if m.samples%slowEvery == 0 {
		m.slow()
	}
	if m.samples < slowEvery || m.samples%slowEvery == 0 { // a machine is busy while it starts, and seems slower
		m.speed = max(m.speed, m.cfg.speed())
	}
	m.samples++
	var own Usage
	if m.cfg.Own != nil {
		own = m.cfg.Own()
	}
	c := counters{at: now, own: own.CPU}
	l := policy.Load{Node: m.cfg.Node, CPUs: m.cpus, Speed: m.speed}
	dt := now.Sub(m.last.at)
	first := m.samples == 1 || dt <= 0
	rate := func(used, before time.Duration) float64 { // part of l.CPUs
		if first || used < before {
			return 0
		}
		return min(float64(used-before)/(float64(dt)*l.CPUs), 1)
	}

	// CPU, and memory where the sight is the same.
	running := 0.0
	mem := m.proc.Memory()
	switch {
	case m.cfg.Share > 0:
		l.CPUs *= m.cfg.Share
		c.used, running, l.MemUsed = m.processes()
		l.Used = rate(c.used, m.last.used)
		l.MemTotal = uint64(float64(mem.Total) * m.cfg.Share)
	case m.cpuLimit.ok:
		l.CPUs = min(m.cpuLimit.cpus, m.cpus)
		c.used = m.cpuUsed()
		l.Used = rate(c.used, m.last.used)
		running = max(float64(own.Jobs), l.Used*l.CPUs) // throttled threads do not count as running
		l.MemTotal, l.MemUsed = mem.Total, mem.Total-mem.Available
	default:
		c.cpu = m.proc.CPUTimes()
		if d := c.cpu.Total - m.last.cpu.Total; !first && c.cpu.Total > m.last.cpu.Total && c.cpu.Busy >= m.last.cpu.Busy {
			l.Used = min(float64(c.cpu.Busy-m.last.cpu.Busy)/float64(d), 1)
		}
		running = float64(m.proc.Runnable())
		l.MemTotal, l.MemUsed = mem.Total, mem.Total-mem.Available
	}
	if m.memLimit.ok && m.memLimit.bytes < l.MemTotal {
		// Programs outside the group may leave less than its limit does.
		l.MemTotal = m.memLimit.bytes
		l.MemUsed = max(m.memUsed(), l.MemTotal-min(l.MemTotal, mem.Available))
	}
	l.Used = max(l.Used, rate(own.CPU, m.last.own))
	l.MemUsed = min(max(l.MemUsed, own.Memory), l.MemTotal)
	l.MemStall = m.proc.MemoryStall()
	l.Runnable = running
	if l.Used < saturated {
		l.Runnable = min(running, m.lastRun)
	}

	l.DiskTotal, l.DiskUsed = m.disk()
	c.net = m.proc.NetworkBytes(m.cards)
	l.NetMax = m.netMax
	if !first && c.net >= m.last.net {
		l.NetUsed = uint64(float64(c.net-m.last.net) / dt.Seconds())
	}
	if !first || m.samples == 1 {
		m.last = c
	}
	m.lastRun = running
	return l
}

// processes adds up the usage of the visible processes. A child's time moves to its parent when it is
// reaped, so the sum over living processes and their reaped children loses little.
func (m *Meter) processes() (cpu time.Duration, running float64, memory uint64) {
	self, before := os.Getpid(), m.threaded
	m.threaded = map[int]time.Duration{}
	m.proc.Processes(func(pid int, st procinfo.Stat) {
		cpu += st.CPU
		memory += min(st.RSS, 1<<40) * uint64(os.Getpagesize())
		if st.Threads > 1 {
			m.threaded[pid] = st.CPU
		}
		if pid != self && (st.State == 'R' || m.threaded[pid] > before[pid] && m.proc.Runs(pid)) {
			running++
		}
	})
	return cpu, running, memory
}

// slow looks at what seldom changes.
func (m *Meter) slow() {
	m.cards = cards(m.cfg.nets)
	m.netMax = netSpeed(m.cfg.nets, m.cards)
	if m.group != nil {
		m.cpuLimit, m.memLimit = m.group.limits()
	}
	if m.cfg.Share > 0 { // the share stands for the CPU quota, but a lower memory limit still counts
		m.cpuLimit = limit{}
	}
	m.measureCapacity()
}

// disk returns the size of the file system of Dir and what of it cannot be had.
func (m *Meter) disk() (total, used uint64) {
	if m.cfg.Dir == "" {
		return 0, 0
	}
	var st unix.Statfs_t
	if err := unix.Statfs(m.cfg.Dir, &st); err != nil {
		m.warn(m.cfg.Dir, err)
		return 0, 0
	}
	total = st.Blocks * uint64(st.Bsize)
	return total, total - min(total, st.Bavail*uint64(st.Bsize))
}

// warn logs that a source cannot be read, once.
func (m *Meter) warn(path string, err error) {
	if !m.warned[path] {
		m.warned[path] = true
		m.cfg.Log.Warn("load source unreadable", "path", path, "err", err)
	}
}

// cpuSpeed measures one CPU with a loop of dependent integer operations: the best
// of some short runs, since the others met an interruption. 1 is one round a
// nanosecond. Rounded to steps of a fifth, so that equal machines say the same.
func cpuSpeed() float64 {
	const rounds, step = 100_000, 0.25
	best := time.Duration(math.MaxInt64)
	x := uint64(88172645463325252)
	for range 8 {
		t := time.Now()
		for range rounds {
			x ^= x << 13
			x ^= x >> 7
			x ^= x << 17
		}
		best = min(best, time.Since(t))
	}
	if x == 0 || best <= 0 { // x is never 0: the loop must not be optimized away
		return 0
	}
	s := rounds / float64(best)
	return math.Exp2(math.Round(math.Log2(s)/step) * step)
}
