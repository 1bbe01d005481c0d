package linear

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/lab/memcluster"
)

const (
	memTick  = 500 * time.Millisecond
	memEpoch = time.Minute
	// A storm has up to memFaults overlapping faults. They begin within memSpread, and last up to memShort, so that no node is
	// silent for the 90 s of P13. In one storm of memLongEvery, one fault exceeds that.
	memStorms    = 4
	memFaults    = 3
	memSpread    = 20 * time.Second
	memShort     = 30 * time.Second
	memLong      = 100 * time.Second
	memLongEvery = 12
	// memDrain bounds the wait for the last operations (P7), which may queue for a lock.
	memDrain = 5 * time.Minute
)

// memFault begins a fault of a machine, and returns what ends it.
type memFault struct {
	name  string
	begin func(s *memStorm, m *memcluster.Machine, length time.Duration) (end func())
}

var memFaultKinds = []memFault{
	{"power loss", func(s *memStorm, m *memcluster.Machine, _ time.Duration) func() {
		s.powerOff(m)
		return func() { s.start(m) }
	}},
	{"daemon killed", func(s *memStorm, m *memcluster.Machine, _ time.Duration) func() {
		m.KillDaemon()
		return func() { s.start(m) }
	}},
	{"cut", func(_ *memStorm, m *memcluster.Machine, _ time.Duration) func() { return m.Cut() }},
	{"one-way cut", func(s *memStorm, m *memcluster.Machine, _ time.Duration) func() {
		others := s.cluster.Others(m)
		to := others[s.rng.IntN(len(others))]
		s.struck[to] = true
		s.cluster.Logf("the cut is from %v to %v", m.ID, to.ID)
		return s.cluster.Network.Block(m, to)
	}},
	{"slow network", func(s *memStorm, m *memcluster.Machine, _ time.Duration) func() {
		return s.cluster.Network.Delay(m, s.duration(time.Millisecond, time.Second))
	}},
	{"disk stall", func(_ *memStorm, m *memcluster.Machine, length time.Duration) func() {
		m.StallDisk(length)
		return func() {}
	}},
	{"clock shift", func(s *memStorm, m *memcluster.Machine, _ time.Duration) func() {
		m.ShiftClock(s.duration(time.Second, 2*time.Minute) * time.Duration(2*s.rng.IntN(2)-1))
		return func() { m.ShiftClock(0) }
	}},
}

// memStorm runs programs and faults on a cluster in memory.
type memStorm struct {
	t       *testing.T
	cluster *memcluster.Cluster
	rng     *rand.Rand
	rec     memRecorder
	load    linWorkload
	stop    chan struct{}
	clients sync.WaitGroup

	// Of the current storm:
	struck, rebooted map[*memcluster.Machine]bool
}

// duration returns a random one, of which each order of magnitude is equally likely.
func (s *memStorm) duration(least, most time.Duration) time.Duration {
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), s.rng.Float64()))
}

// startClients runs programs on a machine until the load ends, or the machine loses power.
func (s *memStorm) startClients(m *memcluster.Machine) {
	mount, load, stop := m.Mount(), s.load, make(chan struct{})
	load.stop = stop
	go func() {
		select {
		case <-s.stop:
		case <-mount.Ended():
		}
		close(stop)
	}()
	first := s.rec.addClients(m.ID)
	for i := range linClients {
		s.clients.Go(func() {
			c := newMemClient(&s.rec, mount)
			defer c.closeKept()
			load.client(c, first+i)
		})
	}
}

func (s *memStorm) powerOff(m *memcluster.Machine) {
	m.PowerOff(s.rng.Uint64())
	s.rebooted[m] = true
}

func (s *memStorm) start(m *memcluster.Machine) {
	boots := m.Mount() == nil
	if m.Start(); boots {
		s.startClients(m)
	}
}

// blow runs one storm, and returns when all nodes work again.
func (s *memStorm) blow() {
	type event struct {
		at  time.Duration
		run func()
	}
	var events []event
	long := s.rng.IntN(memLongEvery) == 0
	for i := range 1 + s.rng.IntN(memFaults) {
		kind, at, length := memFaultKinds[s.rng.IntN(len(memFaultKinds))], s.duration(10*time.Millisecond, memSpread), s.duration(time.Second, memShort)
		if long && i == 0 {
			length += memLong
		}
		victim, leader := s.cluster.Machines[s.rng.IntN(len(s.cluster.Machines))], s.rng.IntN(3) == 0
		var end func()
		events = append(events, event{at, func() {
			if leader {
				victim = s.cluster.Leader()
			}
			s.cluster.Logf("%s: %v, for %v", kind.name, victim.ID, length)
			s.struck[victim] = true
			end = kind.begin(s, victim, length)
		}}, event{at + length, func() {
			s.cluster.Logf("%s: %v, over", kind.name, victim.ID)
			end()
		}})
	}
	slices.SortStableFunc(events, func(a, b event) int { return cmp.Compare(a.at, b.at) })
	s.recordLosses(long, func() {
		began := time.Now()
		for _, e := range events {
			time.Sleep(time.Until(began.Add(e.at)))
			e.run()
		}
	})
}

// recordLosses runs faults, and tells the checker who may have lost unsynced changes and locks. That follows from the
// promises, not from what the nodes say: only a machine that has lost power, or has been silent for long.
func (s *memStorm) recordLosses(long bool, faults func()) {
	s.struck, s.rebooted = map[*memcluster.Machine]bool{}, map[*memcluster.Machine]bool{}
	from := s.rec.stamp()
	faults()
	s.cluster.AwaitSessions()
	to := s.rec.stamp()
	for _, m := range s.cluster.Machines {
		if name := m.ID.String(); s.rebooted[m] || long && s.struck[m] {
			s.rec.history.lost[name] = append(s.rec.history.lost[name], [2]int64{from, to})
		}
	}
}

// endLoad stops the programs, and waits for their last operations.
func (s *memStorm) endLoad() {
	close(s.stop)
	ended := make(chan struct{})
	go func() { s.clients.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-time.After(memDrain):
		s.t.Fatalf("operations still wait %v after the last fault", memDrain)
	}
}

// readAll reads all files and names on a machine.
func (s *memStorm) readAll(m *memcluster.Machine, epochs int) {
	c, id, n := newMemClient(&s.rec, m.Mount()), s.rec.addClients(m.ID), 0
	for e := range epochs {
		for _, op := range linFinalReads(e) {
			n++
			op.Client, op.N = id, n
			if c.perform(&op, int64(e)); op.Errno != 0 {
				s.t.Errorf("the last %s of %s on %v: %v", op.Kind, op.Key, m.ID, op.Errno)
			}
		}
	}
}

// complainOfErrors fails the test for errors on nodes that may have lost nothing. A file that was open during a loss reports
// it at its next use, and is closed with its epoch.
func (s *memStorm) complainOfErrors() {
	h, bad := &s.rec.history, 0
	for _, op := range h.ops {
		excused := func(l [2]int64) bool { return op.Return > l[0] && op.Call < l[1]+int64(memEpoch) }
		if op.ended() || (op.Errno == syscall.EIO || op.Errno == syscall.ENOENT) && slices.ContainsFunc(h.lost[h.node(&op)], excused) {
			continue
		}
		if bad++; bad <= 5 {
			s.t.Errorf("%s on %s: %s of %s: %s: %v", time.Unix(0, op.Return).Format("15:04:05.000"), h.node(&op), op.Kind, op.Key, op.At, op.Errno)
		}
	}
}

func stormInMemory(t *testing.T, seed uint64) {
	s := &memStorm{t: t, rng: rand.New(rand.NewPCG(seed, 0)), stop: make(chan struct{})}
	s.cluster = memcluster.Up(t, []int{3, 3, 3, 4, 5}[s.rng.IntN(5)])
	s.rec.history.lost = map[string][][2]int64{}
	began := time.Now()
	s.load = linWorkload{seed: seed, from: began.UnixNano(), tick: memTick, epoch: memEpoch, wide: true}
	for _, m := range s.cluster.Machines {
		s.startClients(m)
	}
	for range memStorms {
		time.Sleep(s.duration(time.Second, 15*time.Second))
		s.blow()
	}
	s.endLoad()
	s.recordLosses(false, func() {
		s.cluster.Logf("power loss of all")
		for _, m := range s.cluster.Machines {
			s.powerOff(m)
		}
		for _, m := range s.cluster.Machines {
			m.Start()
		}
	})
	epochs := int(time.Since(began)/memEpoch) + 1
	for _, m := range s.cluster.Machines[:2] {
		s.readAll(m, epochs)
	}
	s.complainOfErrors()
	if all, _ := s.rec.history.judge(t); all < 100 {
		t.Errorf("only %d operations have ended", all)
	}
}

// TestLinearizableInMemory judges P1 to P5, P7 and P13 on whole clusters in memory. UNUM_SEED is the first seed, and UNUM_ROUNDS their number.
func TestLinearizableInMemory(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	first, rounds := testenv.Seed(t), testenv.Pick(3, 20, 2000)
	if n, err := strconv.Atoi(os.Getenv("UNUM_ROUNDS")); err == nil {
		rounds = n
	}
	var total memcluster.Cost
	for seed := first; seed < first+uint64(rounds); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			cost := memcluster.Test(t, func(t *testing.T) { stormInMemory(t, seed) }, fmt.Sprint("UNUM_SEED=", seed), "UNUM_ROUNDS=1")
			total.Simulated += cost.Simulated
			total.CPU += cost.CPU
		})
	}
	t.Logf("%d seeds: %.2f simulated hours for each minute of CPU", rounds, total.Simulated.Hours()/total.CPU.Minutes())
}
