package shim

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// frozenFor is how long a job stands still when its lease is over, before it is killed. Its
// home may be there: a machine that was paused, or very busy, needs a moment to say so.
const frozenFor = 5 * time.Second

const (
	// leaseLook is the time between two looks while the home is silent.
	leaseLook = time.Second
	// frozenLook is the same while the job stands still; a look that is later than this is
	// one after a standstill.
	frozenLook = 200 * time.Millisecond
)

// stopAll stops the job's processes with signals, and returns those that were not stopped already.
func (s *shim) stopAll() (stopped []int) {
	s.frozen.Store(true)      // so that the caller is not told
	for more := true; more; { // until no new one has been started meanwhile
		more = false
		for _, pid := range s.procs.running() {
			if !slices.Contains(stopped, pid) && unix.Kill(pid, unix.SIGSTOP) == nil {
				stopped, more = append(stopped, pid), true
				// The kernel may have chosen a thread that waits for the file system, and the others would run on.
				for _, tid := range s.procs.list(strconv.Itoa(pid) + "/task") {
					unix.Tgkill(pid, tid, unix.SIGSTOP)
				}
			}
		}
	}
	return stopped
}

// continueAll undoes stopAll.
func (s *shim) continueAll(stopped []int) {
	// Children first: a shell that continued before its command would take that for stopped.
	slices.SortFunc(stopped, func(a, b int) int { return b - a })
	for _, pid := range stopped {
		unix.Kill(pid, unix.SIGCONT)
	}
	s.frozen.Store(false)
}

// procs is the job's /proc. Only the thread that starts the program has it by name.
type procs struct{ dir *os.File }

// openProcs is called by that thread.
func openProcs() (procs, error) {
	dir, err := os.Open("/proc")
	return procs{dir}, err
}

// live returns the numbers of the job's processes.
func (p procs) live() []int { return p.list(".") }

// list returns the numeric names in a directory.
func (p procs) list(dir string) (pids []int) {
	fd, err := unix.Openat(int(p.dir.Fd()), dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	d := os.NewFile(uintptr(fd), "processes")
	defer d.Close()
	names, _ := d.Readdirnames(-1)
	for _, name := range names {
		if pid, err := strconv.Atoi(name); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// running lists the processes that are not stopped, but for the shim, parents mostly first.
func (p procs) running() (pids []int) {
	for _, pid := range p.live() {
		if pid == 1 {
			continue
		}
		stat, err := p.read(strconv.Itoa(pid) + "/stat")
		if err != nil {
			continue
		}
		if s := state(stat); s != 'T' && s != 'Z' {
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	return pids
}

// state returns the letter that a process's stat has for it.
func state(stat string) byte {
	if i := strings.LastIndexByte(stat, ')') + 2; i < len(stat) {
		return stat[i]
	}
	return 0
}

func (p procs) read(name string) (string, error) {
	fd, err := unix.Openat(int(p.dir.Fd()), name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer unix.Close(fd)
	var b [1024]byte // more than stat has
	n, err := unix.Read(fd, b[:])
	return string(b[:max(n, 0)]), err
}
