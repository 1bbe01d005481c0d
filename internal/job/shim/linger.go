package shim

import (
	"os"
	"slices"
	"strconv"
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
