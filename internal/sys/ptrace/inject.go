package ptrace

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Caller makes system calls in a thread.
type Caller struct {
	thread interface {
		Thread
		Step() error
	}
	Memory Memory // of its process
	regs   Regs   // their program counter is at a system call instruction
}

// Inject calls f while a thread waits on a futex with all signals blocked, as in CRIU's restorer. The thread then
// continues to wait. If it has a tracer, that one must be fit for Borrow, and lets go of it meanwhile.
func Inject(tid int, f func(*Caller) error) error {
	status := procinfo.StatusOf(tid)
	tracer := status.Number("TracerPid", 0)
	if tracer == 0 {
		return inject(tid, f)
	}
	theirs := uint64(status.Number("NSpid", len(procinfo.StatusOf(tracer).Words("NSpid"))-1))
	return Borrow(tracer, func(p *Proxy) error {
		if err := p.ptrace([6]uint64{unix.PTRACE_INTERRUPT, theirs}); err != nil {
			return err
		}
		// Only a stopped thread can be detached.
		if err := retry(unix.ESRCH, func() error { return p.ptrace([6]uint64{unix.PTRACE_DETACH, theirs}) }); err != nil {
			return err
		}
		return errors.Join(inject(tid, f), p.ptrace([6]uint64{unix.PTRACE_SEIZE, theirs}))
	})
}

// retry repeats f while it fails with early, up to stopLimit.
func retry(early error, f func() error) error {
	for began := time.Now(); ; time.Sleep(time.Since(began) / 4) {
		if err := f(); !errors.Is(err, early) || time.Since(began) > stopLimit {
			return err
		}
	}
}

var errNoFutex = errors.New("the thread does not wait on a futex")

func inject(tid int, f func(*Caller) error) error {
	return retry(errNoFutex, func() error {
		return Trace(tid, func(t *Tracee) error {
			r, err := GetRegs(t)
			if err != nil {
				return err
			}
			pc, number := *r.PC(), *r.Number()
			waits := ARM64 && Memory(tid).IsCall(pc) // that kernel has already rewound the call
			if !ARM64 {
				const restartBlock = 516
				waits, pc = *r.Result() == Errno(restartSys) || *r.Result() == Errno(restartBlock), pc-CallSize()
			}
			if !waits || t.signal != 0 || number != unix.SYS_FUTEX && number != unix.SYS_RESTART_SYSCALL {
				return errNoFutex
			}
			r.SetCall(pc, number, r.Args())
			err = f(&Caller{t, Memory(tid), r})
			if broken := SetRegs(t, r); broken != nil {
				return fmt.Errorf("reset the registers of thread %d: %w", tid, broken)
			}
			return err
		})
	})
}

// Call makes a system call. If the call itself fails, the error is a unix.Errno.
func (c *Caller) Call(number uint64, args ...uint64) (uint64, error) {
	var all [6]uint64
	copy(all[:], args)
	t, r := c.thread, c.regs
	r.SetCall(*r.PC(), number, all)
	for _, step := range []func() error{func() error { return SetRegs(t, r) }, t.Step, t.Step, func() (err error) { r, err = GetRegs(t); return err }} {
		if err := step(); err != nil {
			return 0, err
		}
	}
	const maxErrno = 4095
	if errno := -*r.Result(); errno != 0 && errno <= maxErrno {
		return 0, unix.Errno(errno)
	}
	return *r.Result(), nil
}

// Put copies an argument below the thread's stack pointer, and returns its address. It replaces the previous one.
func (c *Caller) Put(b []byte) (uint64, error) {
	const redZone = 128
	at := (c.regs.SP() - redZone - uint64(len(b))) &^ 15
	return at, c.Memory.Write(at, b)
}
