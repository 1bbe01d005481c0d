package shim

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// devpts is the private /dev/pts of a restored job. Programs remember the names of their pseudo-terminals,
// and the machine's own /dev/pts may have given those to others. Linux hands out the lowest free number,
// so a terminal gets a chosen one while the lower ones are held.
type devpts struct{ dir *os.File }

// mountDevpts gives the calling thread's mount namespace an empty /dev/pts.
func mountDevpts() (devpts, error) {
	const path = "/dev/pts"
	err := unix.Mount("devpts", path, "devpts", unix.MS_NOSUID|unix.MS_NOEXEC, fmt.Sprintf("newinstance,ptmxmode=666,mode=620,gid=%d", ttyGroup))
	if err != nil {
		return devpts{}, &os.PathError{Op: "mount", Path: path, Err: err}
	}
	dir, err := os.Open(path)
	return devpts{dir}, err
}

// reserve holds all free numbers below the highest wanted one, except for the wanted ones, until release is called.
func (d devpts) reserve(wanted ...int) (release func(), err error) {
	var held, spared []int
	closeAll := func(fds []int) {
		for _, fd := range fds {
			unix.Close(fd)
		}
	}
	defer func() { closeAll(spared) }()
	for n := -1; len(wanted) > 0 && n < slices.Max(wanted); {
		fd, err := unix.Openat(int(d.dir.Fd()), "ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
		if err == nil {
			var number uint32
			if number, err = unix.IoctlGetUint32(fd, unix.TIOCGPTN); slices.Contains(wanted, int(number)) {
				spared = append(spared, fd)
			} else {
				held = append(held, fd)
			}
			n = int(number)
		}
		if err != nil {
			closeAll(held)
			return nil, errors.Join(errors.New("cannot reserve the numbers of its pseudo-terminals"), err)
		}
	}
	return func() { closeAll(held) }, nil
}

// layArriving is ends.lay for a restored job, whose terminal keeps its number.
func (s *shim) layArriving() (err error) {
	if s.pts, err = mountDevpts(); err != nil {
		return err
	}
	release, err := s.pts.reserve(s.spec.Terminal)
	if err != nil {
		return err
	}
	defer release()
	return s.ends.lay(&s.spec, s.set.Rings[0])
}
