// Package ptrace stops threads, reads and writes their registers, and makes system calls in them. It supports
// 64-bit programs on amd64 and arm64.
//
// On failure: the tracing thread exits, which detaches its tracee. A tracee whose registers were borrowed for a
// system call is killed instead, because it cannot continue correctly.
package ptrace

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// stopLimit is how long a thread may take to stop. It can be in an uninterruptible sleep.
const stopLimit = 5 * time.Second

// ErrGone reports that the tracee has exited.
var ErrGone = errors.New("the traced thread has exited")

// Thread is a thread in a ptrace stop.
type Thread interface {
	// regset does PTRACE_GETREGSET or PTRACE_SETREGSET, and returns the size of the set.
	regset(request, set int, b []byte) (int, error)
}

// Tracee is a thread that the calling goroutine traces.
type Tracee struct {
	tid    int
	signal unix.Signal // that it was about to receive when it stopped
}

// Trace stops a thread, calls f, and lets the thread continue. It fails with EPERM if the thread has another tracer.
func Trace(tid int, f func(*Tracee) error) error {
	done := make(chan error, 1)
	go trace(tid, f, done)
	return <-done
}

func trace(tid int, f func(*Tracee) error, done chan<- error) {
	runtime.LockOSThread() // the tracer is a thread, not a process
	if unix.Gettid() == os.Getpid() {
		// Go never ends the main thread. While this goroutine occupies it, the next one gets another.
		defer runtime.UnlockOSThread()
		done <- Trace(tid, f)
		return
	}
	t := &Tracee{tid: tid}
	if err := t.request(unix.PTRACE_SEIZE, 0, unix.PTRACE_O_TRACESYSGOOD); err != nil {
		runtime.UnlockOSThread()
		done <- err
		return
	}
	err := t.interrupt()
	if err == nil {
		err = f(t)
		if t.request(unix.PTRACE_DETACH, 0, uintptr(t.signal)) == nil {
			runtime.UnlockOSThread()
		}
	}
	done <- err
}

func (t *Tracee) request(request int, addr, data uintptr) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(t.tid), addr, data, 0, 0); errno != 0 {
		return os.NewSyscallError("ptrace", errno)
	}
	return nil
}

func (t *Tracee) requestWith(request int, addr uintptr, data unsafe.Pointer) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(t.tid), addr, uintptr(data), 0, 0); errno != 0 {
		return os.NewSyscallError("ptrace", errno)
	}
	return nil
}

func (t *Tracee) interrupt() error {
	if err := t.request(unix.PTRACE_INTERRUPT, 0, 0); err != nil {
		return err
	}
	for began := time.Now(); time.Since(began) < stopLimit; time.Sleep(time.Since(began) / 4) {
		if stop, err := t.wait(unix.WNOHANG); stop != 0 || err != nil {
			return err
		}
	}
	return fmt.Errorf("thread %d did not stop within %v", t.tid, stopLimit)
}

// syscallStop is the stop signal at the entry and the exit of a system call.
const syscallStop = unix.SIGTRAP | 0x80

// wait returns the signal of the next stop, or 0 if there is none yet.
func (t *Tracee) wait(flags int) (unix.Signal, error) {
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(t.tid, &ws, unix.WALL|flags, nil)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil || pid == 0:
			return 0, os.NewSyscallError("wait4", err)
		case !ws.Stopped():
			return 0, ErrGone
		}
		if ws>>16 == 0 && ws.StopSignal() != syscallStop {
			t.signal = ws.StopSignal()
		}
		return ws.StopSignal(), nil
	}
}

// Step lets the tracee run to the next entry or exit of a system call. It receives its signals meanwhile.
func (t *Tracee) Step() error {
	for {
		signal := t.signal
		t.signal = 0
		if err := t.request(unix.PTRACE_SYSCALL, 0, uintptr(signal)); err != nil {
			return err
		}
		if stop, err := t.wait(0); err != nil || stop == syscallStop {
			return err
		}
	}
}

func (t *Tracee) regset(request, set int, b []byte) (int, error) {
	v := unix.Iovec{Base: &b[0]}
	v.SetLen(len(b))
	err := t.requestWith(request, uintptr(set), unsafe.Pointer(&v))
	return int(v.Len), err
}

// Memory is the memory of a process, by the number of any of its threads.
type Memory int

// Read fills b from an address that the process may read.
func (m Memory) Read(addr uint64, b []byte) error { return m.copy(unix.ProcessVMReadv, addr, b) }

// Write writes to an address that the process may write.
func (m Memory) Write(addr uint64, b []byte) error { return m.copy(unix.ProcessVMWritev, addr, b) }

func (m Memory) copy(call func(int, []unix.Iovec, []unix.RemoteIovec, uint) (int, error), addr uint64, b []byte) error {
	v := unix.Iovec{Base: &b[0]}
	v.SetLen(len(b))
	n, err := call(int(m), []unix.Iovec{v}, []unix.RemoteIovec{{Base: uintptr(addr), Len: len(b)}}, 0)
	if err == nil && n < len(b) {
		err = unix.EFAULT
	}
	return err
}

// order is the byte order of both architectures.
var order = binary.LittleEndian
