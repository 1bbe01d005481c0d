package frontend

import (
	"io"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/rlimit"
)

// kindOf says what a descriptor of the caller's is.
func kindOf(fd int) (kind uint8, st unix.Stat_t) {
	if rlimit.Closed(fd) || unix.Fstat(fd, &st) != nil {
		return jobapi.Closed, st
	}
	if fd > 0 && st.Mode&unix.S_IFMT == unix.S_IFIFO && unread(fd) {
		return jobapi.Broken, st
	}
	if st.Mode&unix.S_IFMT == unix.S_IFCHR {
		switch {
		case st.Rdev == unix.Mkdev(1, 3):
			return jobapi.Null, st
		case st.Rdev == unix.Mkdev(1, 7):
			return jobapi.Full, st
		case isTTY(fd):
			return jobapi.TTY, st
		}
	}
	return jobapi.Pipe, st
}

// is reports whether a descriptor is of a type of file.
func is(fd int, format uint32) bool {
	var st unix.Stat_t
	return unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == format
}

func isTTY(fd int) bool {
	_, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	return err == nil
}

// kinds chooses the stream kinds of the command. It gets a terminal when the
// caller's input and output are one: with either of them redirected the other
// end of that pipe writes to, or reads from, the caller's terminal too, which
// therefore must keep its settings.
func kinds(want *bool) [3]uint8 {
	var k [3]uint8
	var st [3]unix.Stat_t
	for fd := range k {
		k[fd], st[fd] = kindOf(fd)
	}
	tty := k[0] == jobapi.TTY && k[1] == jobapi.TTY
	if want != nil {
		tty = *want
	}
	switch {
	case want != nil && tty:
		return [3]uint8{jobapi.TTY, jobapi.TTY, jobapi.TTY}
	case !tty:
		for fd := range k {
			if k[fd] == jobapi.TTY {
				k[fd] = jobapi.Pipe
			}
		}
	}
	if k[1] == jobapi.Pipe && k[2] == jobapi.Pipe && st[1].Dev == st[2].Dev && st[1].Ino == st[2].Ino && st[1].Rdev == st[2].Rdev {
		k[2] = jobapi.Same // one stream keeps the order of what is written to both
	}
	return k
}

// descriptor reads and writes one of the caller's.
type descriptor struct {
	fd   int
	wide bool // much has passed, and a pipe was made to hold more
}

// pipeSize is what a pipe of the caller's is made to hold, in bytes, when much passes
// through it: four times the usual, for fewer switches between him and us.
const pipeSize = 256 << 10

// passed notes that so many bytes went through at once.
func (d *descriptor) passed(n int) {
	if n >= pipeSize/16 && !d.wide {
		d.wide = true
		unix.FcntlInt(uintptr(d.fd), unix.F_SETPIPE_SZ, pipeSize) // where it is refused, or no pipe, nothing changes
	}
}

func (d *descriptor) Read(p []byte) (int, error) {
	for {
		n, err := unix.Read(d.fd, p)
		switch {
		case err == unix.EINTR:
		case err == unix.EAGAIN: // the caller's end was made not to block
			if err := d.wait(unix.POLLIN); err != nil {
				return 0, err
			}
		case err != nil:
			return 0, err
		case n <= 0:
			return 0, io.EOF
		default:
			d.passed(n)
			return n, nil
		}
	}
}

func (d *descriptor) Write(p []byte) (done int, err error) {
	for done < len(p) {
		n, err := unix.Write(d.fd, p[done:])
		switch {
		case err == unix.EINTR:
		case err == unix.EAGAIN:
			if err := d.wait(unix.POLLOUT); err != nil {
				return done, err
			}
		case err != nil:
			return done, err
		default:
			d.passed(n)
			done += n
		}
	}
	return done, nil
}

func (d *descriptor) wait(events int16) error {
	for {
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(d.fd), Events: events}}, -1)
		if err != unix.EINTR {
			return err
		}
	}
}
