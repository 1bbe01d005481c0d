package monitor

import (
	"os"
	"os/signal"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// reaper waits for all children, including those that runc leaves behind. One zombie would keep the container from ending.
type reaper struct {
	mu       sync.Mutex
	running  map[int]*child
	starting int         // calls of runc whose process is not known yet
	early    map[int]int // the exit codes of unknown children, while there are such calls
}

type child struct {
	pid   int
	ended chan struct{}
	code  int // as a shell reports it; valid once ended is closed
}

func newReaper() (*reaper, error) {
	r := &reaper{running: map[int]*child{}, early: map[int]int{}}
	ended := make(chan os.Signal, 1)
	signal.Notify(ended, unix.SIGCHLD)
	go func() {
		for range ended {
			for r.reapOne() {
			}
		}
	}()
	return r, os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
}

func (r *reaper) reapOne() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	var status unix.WaitStatus
	pid, _ := unix.Wait4(-1, &status, unix.WNOHANG, nil)
	if pid <= 0 {
		return false
	}
	code := status.ExitStatus()
	if status.Signaled() {
		code = jobapi.CodeSignal + int(status.Signal())
	}
	if c := r.running[pid]; c != nil {
		delete(r.running, pid)
		c.code = code
		close(c.ended)
	} else if r.starting > 0 {
		r.early[pid] = code
	}
	return true
}

// expect keeps the exit codes of unknown children for adopt, until done is called.
func (r *reaper) expect() (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.starting++
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.starting--; r.starting == 0 {
			clear(r.early)
		}
	}
}

func (r *reaper) adopt(pid int) *child {
	r.mu.Lock()
	defer r.mu.Unlock()
	code, ended := r.early[pid]
	delete(r.early, pid)
	c := &child{pid, make(chan struct{}), code}
	if ended && unix.Kill(pid, 0) == unix.ESRCH { // else the PID has been reused
		close(c.ended)
	} else {
		r.running[pid] = c
	}
	return c
}

// signal signals a child that has not ended, or with a negative PID its process group.
func (r *reaper) signal(pid int, sig syscall.Signal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.running[max(pid, -pid)] != nil {
		unix.Kill(pid, sig)
	}
}
