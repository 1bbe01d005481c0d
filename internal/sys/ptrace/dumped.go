package ptrace

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Inject calls f for a thread that CRIU, the borrowed tracer, has dumped and still holds. CRIU has run its own code
// in that thread, so the registers and the signal mask are all that must be put back. tid is the thread's number on
// the node. The thread's stack is the program's, so f must not use Put.
func (p *Proxy) Inject(tid int, f func(*Caller) error) error {
	status := procinfo.StatusOf(tid)
	t := proxied{p, status.Number("NSpid", len(procinfo.StatusOf(p.tracer.tid).Words("NSpid"))-1)}
	saved, err := GetRegs(t)
	if err != nil {
		return err
	}
	c := &Caller{heldThread{t, tid}, Memory(tid), saved}
	if *c.regs.PC(), err = findCall(tid); err != nil {
		return err
	}
	options := uint64(unix.PTRACE_O_TRACESYSGOOD)
	if status.Number("Seccomp", 0) != 0 { // as CRIU has set it
		options |= unix.PTRACE_O_SUSPEND_SECCOMP
	}
	mask, err := t.signalMask(unix.PTRACE_GETSIGMASK, 0)
	if err == nil {
		err = t.setOptions(options | unix.PTRACE_O_EXITKILL)
	}
	if err != nil {
		return err
	}
	if _, err = t.signalMask(unix.PTRACE_SETSIGMASK, ^uint64(0)); err == nil {
		err = f(c)
	}
	_, broken := t.signalMask(unix.PTRACE_SETSIGMASK, mask)
	if ARM64 { // at the exit of a call, the kernel would take an x0 of -512 to -516 for a request to restart it
		broken = errors.Join(broken, SetCurrentCall(t, -1))
	}
	if broken = errors.Join(broken, SetRegs(t, saved)); broken != nil {
		return fmt.Errorf("reset thread %d: %w", tid, broken) // it dies with its tracer
	}
	return errors.Join(err, t.setOptions(options))
}

func (p proxied) setOptions(options uint64) error {
	return p.ptrace([6]uint64{unix.PTRACE_SETOPTIONS, uint64(p.tid), 0, options})
}

func (p proxied) signalMask(request, mask uint64) (uint64, error) {
	return p.withWord(mask, unix.SYS_PTRACE, [6]uint64{request, uint64(p.tid), 8, p.scratch})
}

// withWord makes a system call in the tracer with a word at p.scratch, and returns what is there afterwards.
func (p *Proxy) withWord(word, number uint64, args [6]uint64) (uint64, error) {
	mem, b := Memory(p.tracer.tid), order.AppendUint64(nil, word)
	err := mem.Write(p.scratch, b)
	if err == nil {
		err = p.call(number, args)
	}
	if err == nil {
		err = mem.Read(p.scratch, b)
	}
	return order.Uint64(b), err
}

// heldThread is a proxied thread that can be run.
type heldThread struct {
	proxied
	here int // its number on the node
}

// wait returns the thread's next status. It polls, because a blocking wait4 never reports a killed leader while its
// other threads are zombies, and only the borrowed tracer can reap those.
func (p heldThread) wait() (unix.WaitStatus, error) {
	const none = ^uint64(0) // wait4 leaves the word alone if it has nothing to report
	for began := time.Now(); ; time.Sleep(min(time.Since(began)/4, stopLimit/50)) {
		word, err := p.withWord(none, unix.SYS_WAIT4, [6]uint64{uint64(p.tid), p.scratch, unix.WALL | unix.WNOHANG})
		if err != nil || word != none {
			return unix.WaitStatus(word), err
		}
		if state := procinfo.StatOf(p.here).State; state == 0 || state == 'Z' || state == 'X' {
			return 0, ErrGone
		}
	}
}

// Step is Tracee.Step.
func (p heldThread) Step() error {
	for signal := unix.Signal(0); ; {
		if err := p.ptrace([6]uint64{unix.PTRACE_SYSCALL, uint64(p.tid), 0, uint64(signal)}); err != nil {
			return err
		}
		switch ws, err := p.wait(); {
		case err != nil:
			return err
		case !ws.Stopped():
			return ErrGone
		case ws.StopSignal() == syscallStop:
			return nil
		case ws>>16 != 0:
			signal = 0
		case ws.StopSignal() != unix.SIGSTOP: // all others are blocked, so this is a fault
			return fmt.Errorf("an injected system call raised %v", ws.StopSignal())
		default:
			signal = unix.SIGSTOP
		}
	}
}

// findCall returns the address of a system call instruction in a process's vDSO.
func findCall(tid int) (uint64, error) {
	instruction := []byte{0x0f, 0x05}
	if ARM64 {
		instruction = []byte{0x01, 0x00, 0x00, 0xd4}
	}
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", tid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(maps)) {
		if !strings.HasSuffix(line, " [vdso]\n") || len(strings.Fields(line)) != 6 {
			continue
		}
		var from, to uint64
		if _, err := fmt.Sscanf(line, "%x-%x", &from, &to); err != nil {
			return 0, err
		}
		code := make([]byte, to-from)
		if err := Memory(tid).Read(from, code); err != nil {
			return 0, err
		}
		for at := 0; at < len(code); at++ {
			if bytes.HasPrefix(code[at:], instruction) && (!ARM64 || at%len(instruction) == 0) {
				return from + uint64(at), nil
			}
		}
	}
	return 0, errors.New("the process has no vDSO with a system call")
}
