package waits

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/ptrace"
)

const (
	// shortest is the least timeout that gets a deadline. A shorter wait starts again: a freeze takes about as long.
	shortest = 100 * time.Millisecond
	// returnLimit is how long a thread may take after a freeze to get back into a call that is due.
	returnLimit = 2 * time.Second
	// lookAgain is the least time between two looks at such a thread.
	lookAgain = 5 * time.Millisecond
)

// Keeper ends the repeated calls of one job when they are due. The zero value is ready.
type Keeper struct {
	mu  sync.Mutex // guards due, and is held while a thread is traced or the Keeper is paused
	due map[thread]*deadline
}

// deadline is that of a marked call.
type deadline struct {
	at     time.Time
	sp, pc uint64 // of the thread during the call
	// switches is the thread's count of them for as long as the call is undisturbed; 0: not known.
	switches int
	dropped  chan struct{}
}

// Pause keeps the Keeper from tracing any thread until resume is called.
func (k *Keeper) Pause() (resume func()) {
	k.mu.Lock()
	return k.mu.Unlock
}

// repair makes an interrupted call repeat, and returns its deadline if it needs one. k.mu is held.
func (k *Keeper) repair(c *call) (due time.Time, err error) {
	before := c.before
	if c.kind == restartSyscall {
		if c.kind = c.original(before.wchan); c.kind == nil {
			return due, nil
		}
		c.number = c.kind.number()
	}
	if c.kind == nil || c.kind.restarts && c.code == restartSys {
		return due, nil
	}
	timeout, ok := c.kind.timeout(c)
	if !ok || c.kind == futex && c.args[3] == 0 {
		return due, nil
	}
	switch left, exact := c.remainder(); {
	case c.marked && k.due[c.thread] != nil:
		due = k.due[c.thread].at
	case timeout < shortest:
	case exact && left != forever && (c.code != 0 || before.switches != 0): // else the call may not have begun
		due = time.Now().Add(left)
	case !before.since.IsZero():
		due = before.since.Add(timeout)
	default:
		due = time.Now().Add(timeout)
	}
	c.code, c.marked = restartNoHand, !due.IsZero()
	return due, c.repeat()
}

// watch ends a marked call when it is due, unless over is closed before. k.mu is held.
func (k *Keeper) watch(c *call, at time.Time, switches int, over <-chan struct{}) {
	k.drop(c.thread)
	if k.due == nil {
		k.due = map[thread]*deadline{}
	}
	t, d := c.thread, &deadline{at: at, sp: c.regs.SP(), pc: c.at + ptrace.CallSize(), switches: switches, dropped: make(chan struct{})}
	k.due[t] = d
	go func() {
		var released time.Time
		for wait, began := time.Until(at), time.Now(); ; wait = max(lookAgain, min(time.Since(began), time.Since(at))/10) {
			select {
			case <-time.After(wait):
			case <-d.dropped:
				return
			case <-over:
				return
			}
			k.mu.Lock()
			if k.due[t] == d {
				if traced := t.status().Number("TracerPid", 0) != 0; traced || released.IsZero() {
					released = time.Now()
				}
				if (k.expire(t, d, over) || time.Since(released) > returnLimit) && k.due[t] == d {
					k.drop(t)
				}
			}
			k.mu.Unlock()
		}
	}()
}

func (k *Keeper) drop(t thread) {
	if d := k.due[t]; d != nil {
		close(d.dropped)
		delete(k.due, t)
	}
}

// expire ends a call that is due. It returns false if the thread may still be on its way back into the call. k.mu is held.
func (k *Keeper) expire(t thread, d *deadline, over <-chan struct{}) bool {
	b, ok := t.blocked()
	status := t.status()
	switch {
	case status.Number("TracerPid", 0) != 0:
		return false
	case status == "", d.switches != 0 && switches(status) > d.switches:
		return true
	case !ok || b.sp != d.sp || b.pc != d.pc:
		return false
	}
	before := sampleAll([]thread{t})[t]
	err := ptrace.Trace(t.tid, func(via *ptrace.Tracee) error {
		c, err := interrupted(t, via, before)
		if c == nil {
			return err
		}
		if c.marked && c.kind != nil {
			return c.finish(c.expired())
		}
		// This is a later call from the same place, and the stop has interrupted it.
		due, err := k.repair(c)
		if !due.IsZero() {
			k.watch(c, due, switches(t.status())+1, over)
		}
		return err
	})
	return !errors.Is(err, unix.EPERM)
}
