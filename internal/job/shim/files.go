package shim

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// FirstFile is the program's descriptor for the first of Spec.Files. It is far above those that the shim uses.
const FirstFile = 100

// passFiles moves the last n descriptors to where the program inherits them, and returns the others.
func passFiles(fds []int, n int) ([]int, error) {
	rest := len(fds) - n
	if rest < 0 {
		return nil, fmt.Errorf("%d of %d descriptors arrived", len(fds), n)
	}
	for i, fd := range fds[rest:] {
		if got, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD, FirstFile+i); err != nil || got != FirstFile+i {
			return nil, fmt.Errorf("descriptor %d is not available", FirstFile+i)
		}
		unix.Close(fd)
	}
	return fds[:rest], nil
}

// closeFiles closes the shim's copies after the start.
func closeFiles(n int) {
	for i := range n {
		unix.Close(FirstFile + i)
	}
}
