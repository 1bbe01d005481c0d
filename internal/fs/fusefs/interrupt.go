package fusefs

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// killLook is how often an interrupted caller's signals are read, because the kernel reports only the first.
const killLook = 200 * time.Millisecond

// interrupt ends a request's context when its caller's signals call for that (see Signals in doc.go). It reports
// false if the request is not known.
func (t *requestTable) interrupt(unique uint64, cfg *Config) bool {
	t.mu.Lock()
	r := t.running[unique]
	t.mu.Unlock()
	if r == nil {
		return false
	}
	if r.op == opSetlkw { // the kernel restarts it, unless a handler asks for EINTR
		r.cancel()
	}
	start, look := clock.Now(), min(killLook, cfg.SignalDelay)
	if r.heed(start, cfg) {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running[unique] == r && r.timer == nil {
		r.timer = time.AfterFunc(look, func() {
			if r.heed(start, cfg) {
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

// heed abandons a request that was interrupted at an instant if it is time to, and reports whether it did.
func (r *request) heed(since clock.Instant, cfg *Config) bool {
	delay := cfg.SignalDelay
	status := procinfo.StatusOf(int(r.pid))
	switch u := urgencyOf(status); {
	case u == fatal:
		delay = 0
	case r.notePause(status) || u == paused || r.killable.Load():
		return false
	case u == handled:
		delay += cfg.Patience()
	case r.waiting.Load() != 0 && r.op != opSetlkw && cfg.Patience() > 0:
		since = min(since, clock.Instant(r.waiting.Load()))
	}
	if clock.Now().Sub(since) < delay {
		return false
	}
	r.abandoned.Store(true)
	r.cancel()
	return true
}

// Abandoned also covers the closes of a killed process, which the kernel does not interrupt.
func (r *request) Abandoned() bool {
	return r.abandoned.Load() || r.op == opFlush && procinfo.StatOf(int(r.pid)).Killed()
}

// urgency is what a thread's pending signals mean for its call.
type urgency int

const (
	paused  urgency = iota // no handler will run: the thread is being stopped, frozen or traced
	handled                // a handler will run
	urgent                 // the handler of a request to terminate will run
	fatal                  // the process will end, or is not visible
)

var (
	// benign are the signals whose default action does not end a process.
	benign = signals(unix.SIGCHLD, unix.SIGURG, unix.SIGWINCH, unix.SIGCONT, unix.SIGSTOP, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU)
	// terminating lacks SIGHUP, on which daemons reload their configuration.
	terminating = signals(unix.SIGINT, unix.SIGTERM, unix.SIGQUIT)
)

// signals returns a set of signals as the kernel shows it.
func signals(ss ...syscall.Signal) (set uint64) {
	for _, s := range ss {
		set |= 1 << (s - 1)
	}
	return set
}

// urgencyOf looks at all pending signals. The kernel turns a fatal one into SIGKILL only if it dumps no core and
// no other signal is pending.
func urgencyOf(s procinfo.Status) urgency {
	pending := (s.Bits("SigPnd") | s.Bits("ShdPnd")) &^ (s.Bits("SigBlk") | s.Bits("SigIgn"))
	switch caught := pending & s.Bits("SigCgt"); {
	case s == "" || pending&^(caught|benign) != 0:
		return fatal
	case caught&terminating != 0:
		return urgent
	case caught != 0:
		return handled
	}
	return paused
}

// dying reports whether a thread is being killed, or is not visible.
func dying(tid uint32) bool { return urgencyOf(procinfo.StatusOf(int(tid))) == fatal }
