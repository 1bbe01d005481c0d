package waits

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/ptrace"
)

// mark is added to the number of a call that has a deadline. The kernel ignores the upper half of that number.
const mark = 0x756e756d << 32

// The kernel's own results for an interrupted call, which a program never sees. Each says when the call is repeated.
const (
	restartSys    = 512 // unless a handler without SA_RESTART runs
	restartNoHand = 514 // unless a handler runs
	restartBlock  = 516 // the same, by restart_syscall
)

// call is a system call that a stop has interrupted.
type call struct {
	thread
	via    ptrace.Thread
	regs   ptrace.Regs
	kind   *kind // nil: it needs no repair
	number int32
	marked bool
	before sample // zero unless it is of this very call
	args   [6]uint64
	at     uint64     // the address of its instruction
	code   unix.Errno // the result with which it was interrupted; 0 on arm64 if the kernel has rewound it
}

// interrupted returns the call of a stopped thread, or nil. before describes the thread before the stop.
func interrupted(t thread, via ptrace.Thread, before sample) (*call, error) {
	r, err := ptrace.GetRegs(via)
	if err != nil {
		if errors.Is(err, ptrace.ErrForeign) || errors.Is(err, unix.ESRCH) { // or it has not stopped yet
			err = nil
		}
		return nil, err
	}
	c := &call{thread: t, via: via, regs: r, number: int32(*r.Number()), marked: *r.Number()&^(1<<32-1) == mark,
		args: r.Args(), at: *r.PC() - ptrace.CallSize(), code: unix.Errno(-*r.Result())}
	c.kind = kinds[c.number]
	if before.current(t) {
		c.before = before
	}
	switch {
	case !ptrace.ARM64:
		if c.number >= 0 && (c.code == unix.EINTR && c.kind != nil || c.code == restartSys || c.code == restartNoHand || c.code == restartBlock) {
			return c, nil
		}
	case c.kind == nil:
	case t.memory().IsCall(*r.PC()):
		c.at, c.code = *r.PC(), 0
		return c, nil
	case c.code == unix.EINTR && t.memory().IsCall(c.at):
		if known, err := c.recoverFirstArgument(); !known {
			return nil, err
		}
		return c, nil
	}
	return nil, nil
}

// recoverFirstArgument finds the one that the result has overwritten on arm64.
func (c *call) recoverFirstArgument() (known bool, err error) {
	if c.before.switches != 0 {
		c.args[0] = c.before.args[0]
		return true, nil
	}
	// /proc shows the kernel's copy, but only during a call. Newer kernels overwrite that copy here.
	if err := ptrace.SetCurrentCall(c.via, c.number); err != nil {
		return false, err
	}
	b, ok := c.blocked()
	if err := ptrace.SetCurrentCall(c.via, -1); err != nil || !ok || b.args[0] == c.args[0] {
		return false, err
	}
	c.args[0] = b.args[0]
	return true, nil
}

// repeat makes the thread repeat the call when it continues, unless a signal interrupts it.
func (c *call) repeat() error {
	r, number := c.regs, uint64(c.number)
	if c.marked {
		number |= mark
	}
	switch {
	case !ptrace.ARM64:
		*r.PC(), *r.Number(), *r.Result() = c.at+ptrace.CallSize(), number, ptrace.Errno(c.code)
	case c.code == restartNoHand && c.signalled(): // this kernel decides before the stop, so it is done here
		return c.finish(unix.EINTR)
	default:
		r.SetCall(c.at, number, c.args)
	}
	if r == c.regs {
		return nil
	}
	return ptrace.SetRegs(c.via, r)
}

// signalled reports whether the thread will run a signal handler when it continues. The kernel offers a signal for
// the whole process to the main thread first.
func (c *call) signalled() bool {
	s := c.status()
	pending := s.Bits("ShdPnd")
	if c.tid != c.pid {
		pending &= thread{c.pid, c.pid}.status().Bits("SigBlk")
	}
	return (pending|s.Bits("SigPnd"))&^s.Bits("SigBlk")&s.Bits("SigCgt") != 0
}

// finish makes the call return, with an error unless that is 0.
func (c *call) finish(result unix.Errno) error {
	r := c.regs
	*r.PC(), *r.Number(), *r.Result() = c.at+ptrace.CallSize(), uint64(c.number), ptrace.Errno(result)
	return ptrace.SetRegs(c.via, r)
}
