package spread

import (
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// installFilter makes each native execve of the calling thread and its descendants wait for an answer through the
// returned descriptor.
func installFilter() (listener, error) {
	const number, architecture = 0, 4 // offsets in struct seccomp_data
	const load, equals = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	native := uint32(unix.AUDIT_ARCH_X86_64)
	if runtime.GOARCH == "arm64" {
		native = unix.AUDIT_ARCH_AARCH64
	}
	filter := []unix.SockFilter{
		{Code: load, K: architecture},
		{Code: equals, K: native, Jf: 3},
		{Code: load, K: number},
		{Code: equals, K: unix.SYS_EXECVE, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	install := func(flags uintptr) (listener, error) {
		// The filter is no sandbox, so the kernel need not slow the job down against speculation.
		flags |= unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
		fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
		if errno != 0 {
			return -1, os.NewSyscallError("seccomp", errno)
		}
		return listener(fd), nil
	}
	// From Linux 5.19 on, a signal cannot interrupt an execve that the watcher has begun to handle.
	if l, err := install(unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV); err == nil {
		return l, nil
	}
	return install(0)
}

// listener is the descriptor of a filter.
type listener int

// execCall is an execve that waits. It is the kernel's struct seccomp_notif.
type execCall struct {
	id     uint64
	thread uint32
	_      [20]byte
	path   uint64 // its address
	_      [5]uint64
}

func (l listener) ioctl(request uintptr, arg unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(l), request, uintptr(arg)); errno != 0 {
		return errno
	}
	return nil
}

// next waits for an execve.
func (l listener) next() (execCall, error) {
	for {
		var c execCall
		// ENOENT: a signal has ended the call meanwhile.
		if err := l.ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&c)); err != unix.EINTR && err != unix.ENOENT {
			return c, err
		}
	}
}

// release lets a call proceed.
func (l listener) release(c execCall) {
	answer := struct {
		id, _    uint64
		_, flags uint32
	}{id: c.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	for l.ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&answer)) == unix.EINTR { // any other error: the call has ended
	}
}

// lend gives the process of a call a copy of a descriptor under a number, until its execve succeeds.
func (l listener) lend(c execCall, fd, number int) {
	request := struct {
		id                       uint64
		flags, from, to, toFlags uint32
	}{c.id, unix.SECCOMP_ADDFD_FLAG_SETFD, uint32(fd), uint32(number), unix.O_CLOEXEC}
	for l.ioctl(unix.SECCOMP_IOCTL_NOTIF_ADDFD, unsafe.Pointer(&request)) == unix.EINTR { // after any other error, the execve fails
	}
}
