package fusefs

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// interrupt ends a request's context, at once or after a while (see Signals in
// doc.go). It reports false if the request is not known.
func (t *requestTable) interrupt(unique uint64, patience time.Duration) bool {
	t.mu.Lock()
	r := t.running[unique]
	t.mu.Unlock()
	if r == nil {
		return false
	}
	if r.op == opSetlkw || dying(r.pid) {
		r.cancel()
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running[unique] == r && r.timer == nil {
		// The kernel tells of the first signal only: whether one that kills has
		// followed must be looked for.
		start, look := clock.Now(), min(killLook, patience)
		r.timer = time.AfterFunc(look, func() {
			if clock.Now().Sub(start) >= patience && !r.killable.Load() || dying(r.pid) {
				r.cancel()
				return
			}
			t.mu.Lock()
			defer t.mu.Unlock()
			if t.running[unique] == r {
				r.timer.Reset(look)
			}
		})
	}
	return true
}

// killLook is how soon a call ends when its program is killed after another
// signal.
const killLook = 200 * time.Millisecond

// dumping are the signals that end a process with a core dump if it does nothing about them.
var dumping = signals(unix.SIGQUIT, unix.SIGILL, unix.SIGTRAP, unix.SIGABRT, unix.SIGFPE, unix.SIGSEGV, unix.SIGBUS, unix.SIGSYS, unix.SIGXCPU, unix.SIGXFSZ)

// signals returns a set of signals as the kernel shows it.
func signals(ss ...syscall.Signal) (set uint64) {
	for _, s := range ss {
		set |= 1 << (s - 1)
	}
	return set
}

// dying reports whether a thread is being killed, or is not to be seen. A signal that
// ends a process is turned into SIGKILL for each of its threads, but for one that dumps
// core: that waits until the call is over.
func dying(tid uint32) bool {
	s := procinfo.StatusOf(int(tid))
	ends := dumping &^ (s.Bits("SigBlk") | s.Bits("SigIgn") | s.Bits("SigCgt"))
	return s == "" || s.Bits("SigPnd")&signals(unix.SIGKILL) != 0 || (s.Bits("SigPnd")|s.Bits("ShdPnd"))&ends != 0
}
