package process

import (
	"bytes"
	"fmt"
	"os"
	"slices"

	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/job/spread"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The variables by which KillShims tells the shims of one node from those of another.
const (
	ShimMount  = "UNUM_MOUNT"
	ShimSocket = "UNUM_SOCKET"
)

// shimName is the first argument of a shim.
const shimName = "unum-job"

// KillShims kills the shims that eachShim finds, with their jobs. It returns the PIDs and names
// of the jobs' programs.
func KillShims(key, value string) (programs []string) {
	eachShim(key, value, func(p *os.Process) {
		program := eldest(procinfo.Children(p.Pid))
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", program))
		if p.Kill() == nil && len(name) > 0 {
			programs = append(programs, fmt.Sprintf("%d (%s)", program, bytes.TrimSpace(name)))
		}
	})
	return programs
}

// CountJobs returns how many of the shims that eachShim finds have a job. It needs no daemon.
func CountJobs(key, value string) (n int) {
	eachShim(key, value, func(p *os.Process) { n += min(1, len(procinfo.Children(p.Pid))) })
	return n
}

// Shims returns the start times, by PID, of the shims that eachShim finds.
func Shims(key, value string) map[int]uint64 {
	shims := map[int]uint64{}
	eachShim(key, value, func(p *os.Process) { shims[p.Pid] = born(p.Pid) })
	return shims
}

// eachShim calls f for the shims with this process's root and mount namespace whose variable key
// has the value.
func eachShim(key, value string, f func(*os.Process)) {
	here := procinfo.Namespace(os.Getpid(), "mnt")
	ownRoot, _ := os.Stat("/")
	pids, _ := procinfo.Pids()
	for _, pid := range pids {
		if !isShim(pid) {
			continue
		}
		p, err := os.FindProcess(pid) // holds the PID while the rest is checked
		if err != nil {
			continue
		}
		root, err := os.Stat(fmt.Sprintf("/proc/%d/root", pid))
		if err == nil && os.SameFile(root, ownRoot) && procinfo.Namespace(pid, "mnt") == here && slices.Contains(procinfo.Environ(pid), key+"="+value) {
			f(p)
		}
		p.Release()
	}
}

// isShim reads the command line last: that can wait for a process that hangs on a mount.
func isShim(pid int) bool {
	st := procinfo.StatusOf(pid)
	return st.Inner() == 1 && st.Number("Uid", 0) == 0 && slices.Equal(procinfo.Cmdline(pid), []string{shimName, shim.Arg})
}

// born returns the start time of a process; 0 if there is none.
func born(pid int) uint64 { return procinfo.StatOf(pid).Born }

// eldest returns the process that started first; 0 if there is none. Of the
// shim's children it is the program: others were left to it later. Only the watcher of spread programs precedes it, and is left out.
func eldest(pids []int) int {
	best, since := 0, uint64(0)
	for _, pid := range pids {
		if b := born(pid); b != 0 && (best == 0 || b < since) && !slices.Equal(procinfo.StatusOf(pid).Words("Name"), []string{spread.WatcherName}) {
			best, since = pid, b
		}
	}
	return best
}
