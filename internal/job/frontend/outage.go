package frontend

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const (
	// pingEvery is how often a call checks that its daemon responds, and repeats an unconfirmed message.
	pingEvery = time.Second
	// maxPending bounds the messages that wait for delivery. Further ones are dropped, unless they end a wait.
	maxPending = 1024
)

// TheDaemon is what a command waits for while its own daemon is absent or stalled.
const TheDaemon = "this machine's daemon"

// EndsWait reports whether a signal gives up a command that is waiting for an outage to pass.
func EndsWait(sig syscall.Signal) bool {
	return sig == unix.SIGINT || sig == unix.SIGTERM || sig == unix.SIGQUIT || sig == unix.SIGKILL
}

func endsWait(t jobapi.Tell) bool { return EndsWait(syscall.Signal(t.Signal)) }

// interruption is the error of a call that such a signal has ended.
type interruption struct {
	signal syscall.Signal
	what   string
}

func (i interruption) Error() string {
	return fmt.Sprintf("stopped waiting for %s: whether the command ended is unknown; if it still runs, it is killed when contact returns", i.what)
}

// watch notices a daemon that does not respond. It counts ticks, so time in which this process is stopped is not silence.
func (k *Call) watch() {
	tick := time.NewTicker(pingEvery)
	defer tick.Stop()
	for announced := ""; ; {
		select {
		case <-tick.C:
			k.ping()
		case <-k.news:
		case <-k.ctx.Done():
			return
		}
		if what := k.review(); what != announced && k.ctx.Err() == nil && k.ask.Waiting != nil {
			announced = what
			k.ask.Waiting(what)
		}
	}
}

// ping sends nothing while an answer is due, so a stalled daemon's socket never fills up.
func (k *Call) ping() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.due {
		k.silence += pingEvery
	} else if k.ready && k.patient {
		k.due = true
		k.c.Send(wire.MustMarshal(jobapi.Tell{Ping: true})) // Next notices a broken connection
		k.flushLocked()
	}
}

// review returns what the command waits for, and gives it up if a signal that ends a wait could not be delivered.
func (k *Call) review() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	if i := slices.IndexFunc(k.pending, endsWait); i >= 0 {
		k.interruptLocked(syscall.Signal(k.pending[i].Signal))
	}
	return k.waitingLocked()
}

func (k *Call) waitingLocked() string {
	if k.silence >= jobapi.NoticeAfter && k.patience() > 0 {
		return TheDaemon
	}
	return k.awaited
}

// interruptLocked gives the command up if it is waiting.
func (k *Call) interruptLocked(sig syscall.Signal) {
	if what := k.waitingLocked(); what != "" {
		k.closeLocked(interruption{sig, what})
	}
}

// heard notes a message of the daemon.
func (k *Call) heard(ev *jobapi.Event) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.due, k.silence = false, 0
	switch s := ev.Status; {
	case s == nil:
		if k.Streams != nil && !ev.Ended && (!k.patient || k.ask.Again == nil) {
			k.ask.Again = &jobapi.Again{Job: ev.Job, Node: ev.Node}
		}
	case s.Location != nil:
		if k.ask.Again = s.Location; s.Location.Job == 0 {
			k.ask.Again = nil
		}
	case s.Waiting != nil:
		k.awaited = *s.Waiting
		select {
		case k.news <- struct{}{}:
		default:
		}
	case len(k.pending) > 0 && k.pending[0].Seq == s.Delivered:
		k.pending = k.pending[1:]
		k.flushLocked()
	}
}

// Tell sends a message to the command, after an outage if necessary. See also EndsWait.
func (k *Call) Tell(t jobapi.Tell) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if endsWait(t) {
		k.interruptLocked(syscall.Signal(t.Signal))
	} else if len(k.pending) >= maxPending {
		return
	}
	k.seq++
	t.Seq = k.seq
	if k.pending = append(k.pending, t); len(k.pending) == 1 {
		k.flushLocked()
	}
}

// flushLocked sends pending messages. With patience, each waits until the previous one is confirmed, which keeps
// their order whichever connection loses one.
func (k *Call) flushLocked() {
	confirms := k.patient && k.ask.Again != nil && k.ask.Again.Patience.Or(0) > 0
	for ; k.ready && len(k.pending) > 0; k.pending = k.pending[1:] {
		t := k.pending[0]
		if !confirms {
			t.Seq = 0
		}
		if k.c.Send(wire.MustMarshal(t)) != nil || confirms {
			return
		}
	}
}

// announce tells the user what the command waits for.
func (s *session) announce(what string) {
	if what == "" {
		return
	}
	line := fmt.Sprintf("unum: run: waiting for %s; Ctrl-C gives up", what)
	if s.term != nil && s.term.has() && isTTY(2) {
		line = "\r\n" + line + "\r"
	}
	(&descriptor{fd: 2}).Write([]byte(line + "\n")) // with os.Stderr, a missing reader would end this process
}

// keyboard reads a terminal in raw mode, where Ctrl-C is only a byte, and lets that key end a wait.
type keyboard struct {
	io.Reader
	interrupt byte // 0: disabled
	call      *Call
}

func (k keyboard) Read(p []byte) (int, error) {
	n, err := k.Reader.Read(p)
	if k.interrupt != 0 && bytes.IndexByte(p[:n], k.interrupt) >= 0 {
		k.call.mu.Lock()
		defer k.call.mu.Unlock()
		k.call.interruptLocked(unix.SIGINT)
	}
	return n, err
}
