//go:build !amd64 && !arm64

package shim

import "syscall"

const sharing = 0x0

const statAt = 0x0 // never called: nothing is shared

//go:nosplit
func vfork(flags uintptr) (pid int) {
	r, _, en := syscall.RawSyscall6(syscall.SYS_CLONE, flags, 0, 0, 0, 0, 0)
	if en != 0 {
		return -int(en)
	}
	return int(r)
}
