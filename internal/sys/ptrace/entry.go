package ptrace

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Entering returns the system call at whose entry Step has stopped the tracee; ok is false at an exit.
func (t *Tracee) Entering() (number uint64, args [6]uint64, ok bool) {
	var info struct { // struct ptrace_syscall_info
		op     uint8
		_      [23]byte
		number uint64
		args   [6]uint64
	}
	err := t.requestWith(unix.PTRACE_GET_SYSCALL_INFO, unsafe.Sizeof(info), unsafe.Pointer(&info))
	return info.number, info.args, err == nil && info.op == unix.PTRACE_SYSCALL_INFO_ENTRY
}
