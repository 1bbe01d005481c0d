package shim

import (
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// lingerLook is how often a shim whose program has ended looks for the processes that are left.
const lingerLook = 10 * time.Millisecond

// linger waits for the job's other processes if the daemon is terminating the job. A script dies of TERM at once, while
// its commands may be saving their work.
func (s *shim) linger() {
	for end := time.Now().Add(s.lingerLimit()); time.Now().Before(end); {
		if pid, err := syscall.Wait4(-1, nil, unix.WNOHANG, nil); err == unix.ECHILD {
			return
		} else if pid <= 0 {
			time.Sleep(lingerLook)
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
