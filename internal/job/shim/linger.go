package shim

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// lingerLook is how often a shim whose program has ended looks for the processes that are left.
const lingerLook = 10 * time.Millisecond

// linger waits for the job's other processes, which may be saving their work. A script dies of TERM at once, or ends
// before its steps.
func (s *shim) linger() {
	limit, told := s.lingerLimit(), map[int]bool{}
	for end := time.Now().Add(limit.Abs()); time.Now().Before(end); {
		pid, err := syscall.Wait4(-1, nil, unix.WNOHANG, nil)
		if pid > 0 {
			continue
		} else if err == unix.ECHILD || s.watcher != nil && slices.Equal(procinfo.Children(os.Getpid()), []int{s.watcher.PID}) {
			return
		}
		if limit < 0 {
			terminateOrphans(told)
		}
		time.Sleep(lingerLook)
	}
}

const (
	// leftoverGrace is how long the other processes get after the program's success. One that the program has just
	// killed, or that is writing its last output, must not be reported.
	leftoverGrace = 500 * time.Millisecond
	// leftoverNames is how many of the remaining programs a user is told.
	leftoverNames = 3
)

// leftovers returns the names of some processes that outlive the program, and that its end will kill.
func (s *shim) leftovers() (names []string) {
	for end := time.Now().Add(leftoverGrace); ; {
		pid, err := syscall.Wait4(-1, nil, unix.WNOHANG, nil)
		if pid > 0 {
			continue
		} else if err == unix.ECHILD {
			return nil
		}
		left := slices.DeleteFunc(procinfo.Children(os.Getpid()), func(pid int) bool { return s.watcher != nil && pid == s.watcher.PID })
		if len(left) > 0 && time.Now().Before(end) {
			time.Sleep(lingerLook)
			continue
		}
		for _, pid := range left {
			if name := strings.Join(procinfo.StatusOf(pid).Words("Name"), " "); name != "" && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
		return names[:min(len(names), leftoverNames)]
	}
}

// terminateOrphans sends TERM once to each process whose parent has ended. An srun forwards it to its tasks, which
// would otherwise get it twice.
func terminateOrphans(told map[int]bool) {
	for _, pid := range procinfo.Children(os.Getpid()) {
		if !told[pid] {
			told[pid] = true
			unix.Kill(pid, unix.SIGTERM) // it may have just ended
			unix.Kill(pid, unix.SIGCONT)
		}
	}
}

// lingerLimit returns what ToShim.Linger or LingerFile has said, or 0.
func (s *shim) lingerLimit() time.Duration {
	if s.dir < 0 {
		return time.Duration(s.lingers.Load())
	}
	fd, err := unix.Openat(s.dir, LingerFile, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0
	}
	defer unix.Close(fd)
	var b [20]byte
	n, _ := unix.Read(fd, b[:])
	limit, _ := strconv.ParseInt(string(b[:max(n, 0)]), 10, 64)
	return time.Duration(limit)
}
