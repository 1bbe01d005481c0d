// Package procinfo reads processes, mount tables and the load of a machine from /proc. It returns zero
// values for a process that does not exist. A thread ID is accepted in place of a PID.
package procinfo

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// tick is the unit of processor times in /proc: USER_HZ is 100 on every Linux that Go runs on.
const tick = time.Second / 100

// Stat is a part of /proc/PID/stat.
type Stat struct {
	State    byte // a letter of proc_pid_stat(5); 0: there is no such process
	Parent   int
	Terminal uint64 // its device number
	Flags    uint64 // PF_* of the kernel
	Threads  uint64
	Born     uint64 // in clock ticks after boot: it tells a process from others that have had its number
	RSS      uint64 // in pages

	CPU        time.Duration // used by the process and by the children that it has reaped
	ExitSignal int           // that its parent gets
	ExitStatus int           // as wait(2) reports it, once the process is exiting
}

// Killed reports whether the process is exiting because of a signal.
func (s Stat) Killed() bool {
	const exiting, signalBits = 0x4, 0x7f // PF_EXITING; WTERMSIG
	return s.Flags&exiting != 0 && s.ExitStatus&signalBits != 0
}

// StatOf returns that of a process.
func StatOf(pid int) Stat {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return parseStat(b)
}

// parseStat parses the text of /proc/PID/stat.
func parseStat(b []byte) Stat {
	f := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:])) // its name may have any byte
	if len(f) < 22 {
		return Stat{}
	}
	number := func(i int) uint64 {
		if i >= len(f) {
			return 0
		}
		n, _ := strconv.ParseUint(f[i], 10, 64)
		return n
	}
	var cpu time.Duration
	for i := 11; i < 15; i++ { // utime, stime, cutime, cstime
		cpu += time.Duration(min(number(i), 1<<36)) * tick
	}
	return Stat{State: f[0][0], Parent: int(number(1)), Terminal: number(4), Flags: number(6), Threads: number(17), Born: number(19), RSS: number(21), CPU: cpu, ExitSignal: int(number(35)), ExitStatus: int(number(49))}
}

// Status is the text of /proc/PID/status.
type Status string

// StatusOf returns that of a process.
func StatusOf(pid int) Status {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return Status(b)
}

// Words returns those of the line that has a name.
func (s Status) Words(name string) []string {
	_, rest, _ := strings.Cut("\n"+string(s), "\n"+name+":")
	line, _, _ := strings.Cut(rest, "\n")
	return strings.Fields(line)
}

// Number returns the word at a place in such a line; -1 is the last.
func (s Status) Number(name string, i int) int {
	f := s.Words(name)
	if i < 0 {
		i += len(f)
	}
	if i < 0 || i >= len(f) {
		return 0
	}
	n, _ := strconv.Atoi(f[i])
	return n
}

// Groups returns the numbers of the process's further groups.
func (s Status) Groups() (groups []uint32) {
	for _, word := range s.Words("Groups") {
		if n, err := strconv.ParseUint(word, 10, 32); err == nil {
			groups = append(groups, uint32(n))
		}
	}
	return groups
}

// Bits returns a set of signals or capabilities.
func (s Status) Bits(name string) uint64 {
	n, _ := strconv.ParseUint(strings.Join(s.Words(name), ""), 16, 64)
	return n
}

// Inner returns the number of the process in the innermost of its namespaces.
func (s Status) Inner() int { return s.Number("NSpid", -1) }

// Children returns those of a process, of each thread the eldest first.
func Children(pid int) (pids []int) {
	for _, tid := range Threads(pid) {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, tid))
		for f := range strings.FieldsSeq(string(b)) {
			if n, err := strconv.Atoi(f); err == nil {
				pids = append(pids, n)
			}
		}
	}
	return pids
}

// Pids returns the processes that /proc lists.
func Pids() ([]int, error) { return numbered("/proc") }

// Threads returns the thread IDs of a process.
func Threads(pid int) []int {
	tids, _ := numbered(fmt.Sprintf("/proc/%d/task", pid))
	return tids
}

// numbered returns the names in dir that are numbers.
func numbered(dir string) (numbers []int, err error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	names, err := d.Readdirnames(-1) // allocates less than os.ReadDir
	slices.Sort(names)
	for _, name := range names {
		if name[0] > '9' { // a failed Atoi allocates
			break
		}
		if n, err := strconv.Atoi(name); err == nil {
			numbers = append(numbers, n)
		}
	}
	return numbers, err
}

// Cmdline returns the arguments of a process. It can block while the process waits for a mapped file.
func Cmdline(pid int) []string { return list(pid, "cmdline") }

// Environ returns the initial environment of a process. It can block like Cmdline.
func Environ(pid int) []string { return list(pid, "environ") }

// list reads a file of NUL-terminated strings.
func list(pid int, file string) []string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if len(b) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
}

// Namespace identifies the namespace of a kind ("mnt", "pid", ...) that a process is in.
func Namespace(pid int, kind string) string {
	ns, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", pid, kind))
	return ns
}
