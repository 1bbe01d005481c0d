package spread

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"golang.org/x/sys/unix"
)

// --spread auto goes by the CPU time that a program uses itself, without its children. It thus chooses the compiler
// proper, and never the make or the shell that waits for it.

const (
	// worthSpreading is the mean CPU time from which a program is chosen: several times the cost of a remote start.
	worthSpreading = 100 * time.Millisecond
	// leastRuns is how often a job must run a program for that to count. One that runs once has nothing to run beside.
	leastRuns = 3
	// sampleEvery is how often CPU times are read. A process loses what it has used since the last sample.
	sampleEvery = 40 * time.Millisecond
	// maxRemembered bounds the programs in a history. The quickest are forgotten.
	maxRemembered = 128
	// maxMeasured bounds the programs that one job measures.
	maxMeasured = 4096
	// maxHistory bounds what is read of a history, in bytes.
	maxHistory = 64 << 10
)

// history has the mean CPU time of each program in the latest job that ran it. Its file has a name and a duration on each line.
type history map[string]time.Duration

func parseHistory(text string) history {
	h := history{}
	for line := range strings.Lines(text) {
		name, mean, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		if d, err := time.ParseDuration(mean); err == nil && d >= 0 && isPlainName(name) {
			h[name] = d
		}
	}
	return h
}

func isPlainName(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(r rune) bool { return r == '/' || r == ' ' || r == unicode.ReplacementChar || !unicode.IsPrint(r) })
}

// slowest returns the programs that are worth remembering, the slowest first.
func (h history) slowest() []string {
	names := slices.SortedFunc(maps.Keys(h), func(a, b string) int { return cmp.Or(cmp.Compare(h[b], h[a]), cmp.Compare(a, b)) })
	return names[:min(len(names), maxRemembered)]
}

func (h history) String() string {
	var b strings.Builder
	for _, name := range h.slowest() {
		fmt.Fprintf(&b, "%s %v\n", name, h[name])
	}
	return b.String()
}

// choose returns the programs to spread, and the rest of a sentence that tells the user.
func (h history) choose() (names []string, sentence string) {
	var parts []string
	for _, name := range h.slowest() {
		if h[name] >= worthSpreading {
			names, parts = append(names, name), append(parts, fmt.Sprintf("%s (%.1f s)", name, h[name].Seconds()))
		}
	}
	if len(names) == 0 {
		return nil, "chose no program, because none is known to take long enough; this run measures them for the next"
	}
	return names, "chose " + strings.Join(parts, ", ")
}

// meter measures the programs that run on the job's own node. Its methods do nothing if it is nil.
type meter struct {
	path string // of the history; "": the user has no place for one
	past history

	mu      sync.Mutex // guards what follows
	running map[int]*sample
	totals  map[string]*total
}

type total struct {
	runs int
	cpu  time.Duration
}

// sample is the latest reading of a process's CPU time.
type sample struct {
	of  *total
	cpu time.Duration
}

func newMeter(path string) *meter {
	m := &meter{path: path, running: map[int]*sample{}, totals: map[string]*total{}}
	unprivileged(func() { m.past = parseHistory(string(readStart(path, maxHistory))) })
	return m
}

// cpuTime returns what the threads of a process have used.
func cpuTime(pid int) (_ time.Duration, alive bool) {
	const schedulerClock = 2 // CPUCLOCK_SCHED
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &t)
	return time.Duration(t.Nano()), err == nil
}

// begin notes that a process executes a program.
func (m *meter) begin(pid int, name string) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.read(pid)
	delete(m.running, pid)
	if m.totals[name] == nil && len(m.totals) < maxMeasured && isPlainName(name) {
		m.totals[name] = &total{}
	}
	if cpu, alive := cpuTime(pid); alive && m.totals[name] != nil {
		m.totals[name].runs++
		m.running[pid] = &sample{m.totals[name], cpu}
	}
}

// read adds what a process has used since its last sample to its program. m.mu is held.
func (m *meter) read(pid int) {
	s := m.running[pid]
	if s == nil {
		return
	}
	if cpu, alive := cpuTime(pid); alive && cpu >= s.cpu {
		s.of.cpu, s.cpu = s.of.cpu+cpu-s.cpu, cpu
	} else {
		delete(m.running, pid)
	}
}

// run takes samples until the process ends.
func (m *meter) run() {
	for range time.Tick(sampleEvery) {
		m.mu.Lock()
		for pid := range m.running {
			m.read(pid)
		}
		m.mu.Unlock()
	}
}

// save adds the job's measurements to the history. A failure only leaves the next job to measure again.
func (m *meter) save() {
	if m != nil && m.path != "" {
		unprivileged(m.write)
	}
}

func (m *meter) write() {
	h := parseHistory(string(readStart(m.path, maxHistory))) // another job may have added to it
	m.mu.Lock()
	for name, t := range m.totals {
		if t.runs >= leastRuns {
			h[name] = (t.cpu / time.Duration(t.runs)).Round(time.Millisecond)
		}
	}
	m.mu.Unlock()
	os.MkdirAll(filepath.Dir(m.path), 0o700)
	f, err := os.CreateTemp(filepath.Dir(m.path), "spread.*")
	if err != nil {
		return
	}
	_, err = f.WriteString(h.String())
	if cmp.Or(err, f.Close()) != nil || os.Rename(f.Name(), m.path) != nil {
		os.Remove(f.Name())
	}
}
