package spread

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// unprivileged calls f without CAP_SYS_PTRACE. With that, a path of the user's could lead through /proc into the root or
// the working directory of any process. f is not called if the capability cannot be lowered.
func unprivileged(f func()) {
	runtime.LockOSThread() // capabilities belong to a thread
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var before [2]unix.CapUserData
	err := unix.Capget(&head, &before[0])
	lowered := before
	lowered[0].Effective &^= 1 << unix.CAP_SYS_PTRACE
	if err == nil && unix.Capset(&head, &lowered[0]) == nil {
		f()
		err = unix.Capset(&head, &before[0])
	}
	if err == nil { // otherwise the thread ends with its goroutine
		runtime.UnlockOSThread()
	}
}
