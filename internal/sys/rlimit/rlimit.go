// Package rlimit reads the open-file limit that the process started with.
//
// The Go runtime raises the soft limit in package syscall's init and does not expose the old value,
// but a command must start with its caller's limit. Packages are initialized in import path order,
// dependencies first. This package imports nothing so that it precedes syscall, and therefore makes
// its own system calls.
//
// On amd64 it also runs before the runtime starts, to reject an address space limit under which the
// runtime would crash and to note which of descriptors 0, 1 and 2 are closed.
package rlimit

import "unsafe"

// Nofile is the soft and the hard limit; both 0 if they could not be read, as on
// an architecture without prlimit here.
var Nofile = func() (l struct{ Cur, Max uint64 }) {
	const nofile = 7
	if sysPrlimit64 == 0 || raw(sysPrlimit64, 0, nofile, 0, uintptr(unsafe.Pointer(&l))) != 0 {
		l.Cur, l.Max = 0, 0
	}
	return l
}()

// closed is written by unum_entry.
var closed [3]bool

// Closed reports whether the process began without a descriptor, 0 to 2, in whose place the runtime has opened /dev/null.
func Closed(fd int) bool { return closed[fd] }
