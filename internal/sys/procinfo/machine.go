package procinfo

import (
	"bytes"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// Machine reads the figures of a whole machine. It reuses one buffer, so that frequent samples are
// cheap, and is not safe for concurrent use. A file that it cannot read yields zeros.
type Machine struct {
	root   string
	failed func(path string, err error)
	buf    []byte
}

// NewMachine returns a reader of the proc file system at root. It calls failed for each unreadable file that every kernel has.
func NewMachine(root string, failed func(path string, err error)) *Machine {
	return &Machine{root, failed, make([]byte, 64<<10)}
}

// read returns as much of a file as fits the buffer. The result is valid until the next read.
func (m *Machine) read(name string) ([]byte, error) {
	fd, err := unix.Open(m.root+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	n := 0
	for n < len(m.buf) {
		k, err := unix.Read(fd, m.buf[n:])
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return nil, err
		}
		if k == 0 {
			break
		}
		n += k
	}
	return m.buf[:n], nil
}

// require is read for a file that must exist.
func (m *Machine) require(name string) []byte {
	b, err := m.read(name)
	if err != nil && err != unix.ESRCH {
		m.failed(m.root+name, err)
	}
	return b
}

// CPUTimes is the time of all processors since boot, in clock ticks. Stolen time counts as busy.
type CPUTimes struct{ Busy, Total uint64 }

// CPUTimes reads /proc/stat.
func (m *Machine) CPUTimes() CPUTimes { return parseCPUTimes(m.require("/stat")) }

// parseCPUTimes reads the line "cpu user nice system idle iowait irq softirq steal ...". User time includes guest time.
func parseCPUTimes(b []byte) (c CPUTimes) {
	line, _, _ := bytes.Cut(b, []byte{'\n'})
	f := bytes.Fields(line)
	if len(f) < 9 || string(f[0]) != "cpu" {
		return c
	}
	for i, s := range f[1:9] {
		v := decimal(s)
		c.Total += v
		if i != 3 && i != 4 { // idle, iowait
			c.Busy += v
		}
	}
	return c
}

// Runnable counts the running and ready threads, except the calling one.
func (m *Machine) Runnable() uint64 { return parseLoadavg(m.require("/loadavg")) }

func parseLoadavg(b []byte) uint64 {
	f := bytes.Fields(b)
	if len(f) < 4 {
		return 0
	}
	runnable, _, _ := bytes.Cut(f[3], []byte{'/'})
	return max(decimal(runnable), 1) - 1
}

// Memory is the memory of a machine, in bytes.
type Memory struct{ Total, Available uint64 }

// Memory reads /proc/meminfo.
func (m *Machine) Memory() Memory { return parseMeminfo(m.require("/meminfo")) }

func parseMeminfo(b []byte) Memory {
	lines := Status(b) // the two files have one format
	size := func(name string) uint64 { return uint64(lines.Number(name, 0)) << 10 }
	total := size("MemTotal")
	return Memory{total, min(size("MemAvailable"), total)}
}

// MemoryStall returns the fraction of the last ten seconds in which some task waited for memory,
// or 0 if the kernel does not report it.
func (m *Machine) MemoryStall() float64 {
	b, _ := m.read("/pressure/memory")
	return parsePressure(b)
}

func parsePressure(b []byte) float64 {
	f := bytes.Fields(b)
	if len(f) < 2 || string(f[0]) != "some" {
		return 0
	}
	s, ok := bytes.CutPrefix(f[1], []byte("avg10="))
	v, err := strconv.ParseFloat(string(s), 64)
	if !ok || err != nil || !(v > 0) {
		return 0
	}
	return min(v/100, 1)
}

// NetworkBytes returns the bytes that the named interfaces have received and sent. Nil names all. The loopback never counts.
func (m *Machine) NetworkBytes(names []string) uint64 {
	return parseNetDev(m.require("/net/dev"), names)
}

func parseNetDev(b []byte, names []string) (sum uint64) {
	for line := range bytes.Lines(b) {
		name, rest, ok := bytes.Cut(line, []byte{':'})
		if i := string(bytes.TrimSpace(name)); !ok || i == "lo" || names != nil && !slices.Contains(names, i) {
			continue
		}
		if f := bytes.Fields(rest); len(f) >= 9 {
			sum += decimal(f[0]) + decimal(f[8])
		}
	}
	return sum
}

// Processes calls fn for each process in this PID namespace and those nested in it.
func (m *Machine) Processes(fn func(pid int, st Stat)) {
	pids, err := numbered(m.root)
	if err != nil {
		m.failed(m.root, err)
		return
	}
	for _, pid := range pids {
		if b, err := m.read("/" + strconv.Itoa(pid) + "/stat"); err == nil { // otherwise it has exited
			fn(pid, parseStat(b))
		}
	}
}

// Runs reports whether any thread of a process is running or ready to. Its Stat tells only of the main thread.
func (m *Machine) Runs(pid int) bool {
	dir := "/" + strconv.Itoa(pid) + "/task/"
	threads, _ := numbered(m.root + dir) // none if it has exited
	for _, tid := range threads {
		if b, err := m.read(dir + strconv.Itoa(tid) + "/stat"); err == nil && parseStat(b).State == 'R' {
			return true
		}
	}
	return false
}

// decimal parses a number, and returns 0 for anything else.
func decimal(b []byte) uint64 {
	v, err := strconv.ParseUint(string(b), 10, 64)
	if err != nil {
		return 0
	}
	return v
}
