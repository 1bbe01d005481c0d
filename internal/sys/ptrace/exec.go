package ptrace

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// Loaded is a process whose execve has succeeded, but whose new program has not run an instruction yet.
type Loaded struct {
	t    *Tracee
	regs Regs
}

// AfterExec attaches to a thread that waits in execve, and calls release, which must let that call proceed. If the
// next thing that stops the thread is a successful execve, AfterExec calls f, and then detaches. It never interrupts the
// thread, so after a failed execve it returns only at the thread's next signal, execve or exit.
//
// The error is EPERM if the thread has another tracer, and ErrForeign for a 32-bit program. The process's main thread must
// be locked to another goroutine, because only the end of the calling thread detaches a tracee after a failure.
func AfterExec(tid int, release func(), f func(*Loaded)) error {
	runtime.LockOSThread()
	t := &Tracee{tid: tid}
	err := t.request(unix.PTRACE_SEIZE, 0, unix.PTRACE_O_TRACESYSGOOD|unix.PTRACE_O_TRACEEXEC)
	if release(); err != nil {
		runtime.UnlockOSThread()
		return err
	}
	var ws unix.WaitStatus
	for err = unix.EINTR; err == unix.EINTR; { // a thread that executes a program gets its process's number
		t.tid, err = unix.Wait4(-1, &ws, unix.WALL|unix.WNOTHREAD, nil)
	}
	switch {
	case err != nil || !ws.Stopped():
		return ErrGone
	case ws>>16 == unix.PTRACE_EVENT_EXEC:
		l := &Loaded{t: t}
		if err = t.Step(); err == nil { // the kernel sets the result register only now
			l.regs, err = GetRegs(t)
		}
		if err == nil {
			f(l)
		}
	case ws>>16 == 0:
		t.signal = ws.StopSignal()
	}
	if t.request(unix.PTRACE_DETACH, 0, uintptr(t.signal)) == nil {
		runtime.UnlockOSThread()
	}
	return err
}

// PID returns the number of the process.
func (l *Loaded) PID() int { return l.t.tid }

// Path returns the path that was passed to execve.
func (l *Loaded) Path() (string, error) {
	const execFn, entrySize = 31, 16 // AT_EXECFN, and the bytes of a key with its value
	auxv, err := os.ReadFile(fmt.Sprintf("/proc/%d/auxv", l.t.tid))
	for ; len(auxv) >= entrySize; auxv = auxv[entrySize:] {
		if order.Uint64(auxv) == execFn {
			return Memory(l.t.tid).ReadPath(order.Uint64(auxv[8:]))
		}
	}
	return "", errors.Join(errors.New("the process has no AT_EXECFN"), err)
}

// ReadPath returns the string at an address, which may be as long as a path.
func (m Memory) ReadPath(addr uint64) (string, error) {
	const piece = 512 // bytes; divides the size of a page, beyond which nothing may be mapped
	var text []byte
	for len(text) < unix.PathMax {
		b := make([]byte, piece-addr%piece)
		if err := m.Read(addr, b); err != nil {
			return "", err
		}
		if end := bytes.IndexByte(b, 0); end >= 0 {
			return string(append(text, b[:end]...)), nil
		}
		text, addr = append(text, b...), addr+uint64(len(b))
	}
	return "", unix.ENAMETOOLONG
}

// Replace makes the process execute another file instead. That program gets the same environment, and prefix followed
// by the same arguments. After an error, the process continues with the program that it has loaded.
func (l *Loaded) Replace(path string, prefix []string) error {
	const word = 8
	// The stack begins with argc, the arguments' addresses, a zero and the variables' addresses. The addresses of prefix
	// end in the place of argc, and its strings lie below them.
	mem, sp := Memory(l.t.tid), l.regs.SP()
	var argc [word]byte
	c := &Caller{l.t, mem, l.regs}
	pc, err := findCall(l.t.tid)
	if err = errors.Join(err, mem.Read(sp, argc[:])); err != nil {
		return err
	}
	size := uint64(len(path) + 1)
	for _, s := range prefix {
		size += uint64(len(s) + 1)
	}
	argv := sp + word - word*uint64(len(prefix))
	strs, addresses := append([]byte(path), 0), []byte(nil)
	for _, s := range prefix {
		addresses = order.AppendUint64(addresses, argv-size+uint64(len(strs)))
		strs = append(append(strs, s...), 0)
	}
	if err = mem.Write(argv-size, append(strs, addresses...)); err == nil {
		*c.regs.PC() = pc
		if _, err = c.Call(unix.SYS_EXECVE, argv-size, argv, sp+word*(order.Uint64(argc[:])+2)); err == nil {
			return nil
		}
	}
	if errors.Is(err, ErrGone) {
		return err
	}
	broken := errors.Join(mem.Write(sp, argc[:]), SetRegs(l.t, l.regs))
	if broken != nil {
		unix.Kill(l.t.tid, unix.SIGKILL) // it is still ours, so its number is too
	}
	return errors.Join(err, broken)
}
