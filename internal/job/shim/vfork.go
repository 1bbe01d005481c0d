//go:build amd64 || arm64

package shim

import "golang.org/x/sys/unix"

// sharing lets a child borrow the shim's memory until it has become the program: a
// copy costs more than all the rest of a start. The thread that calls waits meanwhile.
const sharing = unix.CLONE_VM | unix.CLONE_VFORK

// statAt is the system call that fills a child's file.
const statAt = unix.SYS_NEWFSTATAT

// vfork is clone(2) on the caller's own stack. Only assembly can do it: the return
// address lies on that stack, and the child is the first to use it.
//
//go:noescape
func vfork(flags uintptr) (pid int)
