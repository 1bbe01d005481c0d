package shim

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// unchanged is the ID with which KEYCTL_CHOWN leaves an owner as it is.
const unchanged = 1<<32 - 1

// keyringTag returns the inode number of the job's PID namespace.
func keyringTag() uintptr {
	var st unix.Stat_t
	if unix.Stat("/proc/self/ns/pid", &st) != nil {
		return unchanged
	}
	return uintptr(st.Ino)
}

// newKeyring gives the calling thread an empty session keyring. Linux does not show whose keyring is which, so its
// group, which has no rights, is set to the tag: that is how package inspect finds it in /proc/keys.
//
//go:norace
//go:nosplit
func newKeyring(tag uintptr) {
	if id, _, errno := syscall.RawSyscall(syscall.SYS_KEYCTL, unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0); errno == 0 {
		syscall.RawSyscall6(syscall.SYS_KEYCTL, unix.KEYCTL_CHOWN, id, unchanged, tag, 0, 0)
	}
}
