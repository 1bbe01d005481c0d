package shim

import (
	"context"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/ringbuf"
)

const (
	// mostMetered is how many bytes a program reads until its input is taken to be all for it: to wait for it at each
	// step would slow down bulk input.
	mostMetered = 256 << 10
	// emptySoon is the shortest pause between two looks whether the program has emptied its pipe, of which the kernel
	// says nothing, and emptyLate the longest. Between them it is a quarter of the time waited.
	emptySoon = 20 * time.Microsecond
	emptyLate = 50 * time.Millisecond
)

// meter tells a caller that Peeks how much of its input the program has read.
type meter struct {
	pipe *os.File // the shim's end
	ring *ringbuf.Ring
	held context.Context // ends when the streams are held
	over atomic.Bool     // the job has ended

	exact bool // it counts beyond mostMetered, because the program's user expects no difference from a local one

	mu  sync.Mutex // held over a write
	fed uint64
}

// resume has the meter work until the streams are held, which may have happened while it waited.
func (m *meter) resume(held context.Context) *meter {
	if m.held = held; m.fed > 0 {
		m.Write(nil)
	}
	return m
}

// Write returns when the program has read p.
func (m *meter) Write(p []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, err := m.pipe.Write(p)
	if m.fed += uint64(n); m.ring.Used() == ringbuf.Uncounted {
		return n, err
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	unix.Prctl(unix.PR_SET_TIMERSLACK, usualSlack, 0, 0, 0) // the daemon's is coarse
	defer unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0)
	rc, _ := m.pipe.SyscallConn()
	rc.Control(func(fd uintptr) {
		left := func() uint64 {
			n, _ := unix.IoctlGetInt(int(fd), unix.TIOCINQ)
			return uint64(n)
		}
		for began := time.Now(); err == nil && left() > 0; {
			pause := unix.NsecToTimespec(int64(min(max(time.Since(began)/4, emptySoon), emptyLate)))
			if closed, _ := unix.Ppoll([]unix.PollFd{{Fd: int32(fd)}}, &pause, nil); closed > 0 || m.over.Load() {
				err = unix.EPIPE
			} else {
				err = m.held.Err()
			}
		}
		if used := m.fed - min(left(), m.fed); used < mostMetered || m.exact || err != nil {
			m.ring.Use(used)
		} else {
			m.ring.Use(ringbuf.Uncounted)
		}
	})
	return n, err
}

// end is called when nothing of the job runs any more, and returns when all that it has read is told.
func (m *meter) end() {
	if m != nil {
		m.pipe.SetWriteDeadline(time.Unix(1, 0)) // a process elsewhere may have been given the pipe
		m.over.Store(true)
		m.mu.Lock()
		defer m.mu.Unlock()
	}
}
