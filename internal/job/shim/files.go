package shim

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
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

// redirection makes one of the shim's descriptors the program's, under another number.
type redirection struct{ from, to int }

// takeFiles prepares the last Spec.Files descriptors for the program, and returns the others.
func (s *shim) takeFiles(fds []int) ([]int, error) {
	if len(s.spec.Program.Pipes) == 0 {
		return passFiles(fds, s.spec.Files)
	}
	var numbers []int
	var aliases []redirection
	for _, f := range s.spec.Program.Pipes {
		switch {
		case f.Kind != jobapi.PipeAlias:
			numbers = append(numbers, f.Descriptors()...)
		case 0 <= f.Back && f.Back <= 2, slices.Contains(numbers, f.Back):
			aliases = append(aliases, redirection{f.Back, f.FD})
		default: // it would be one of the shim's own
			return nil, fmt.Errorf("the program has no descriptor %d", f.Back)
		}
	}
	rest := len(fds) - len(numbers)
	if rest < 0 {
		return nil, fmt.Errorf("%d of %d pipes arrived", len(fds), len(numbers))
	}
	for i, fd := range fds[rest:] {
		from, err := abovePipes(fd)
		if err != nil {
			return nil, err
		}
		s.pipes = append(s.pipes, redirection{from, numbers[i]})
	}
	s.pipes = append(s.pipes, aliases...)
	return fds[:rest], nil
}

// abovePipes moves a descriptor to where no redirection overwrites it.
func abovePipes(fd int) (int, error) {
	defer unix.Close(fd)
	return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, jobapi.MaxPipeFD+1)
}

// closeFiles closes the shim's copies after the start.
func (s *shim) closeFiles() {
	for _, r := range s.pipes {
		if r.from > jobapi.MaxPipeFD { // else it is an alias
			unix.Close(r.from)
		}
	}
	for i := range s.spec.Files - len(s.pipes) {
		unix.Close(FirstFile + i)
	}
}
