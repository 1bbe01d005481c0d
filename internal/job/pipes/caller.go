package pipes

import (
	"bytes"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/signals"
)

// Forward is the caller's side of the pipe at an index of s.List. It returns when the command is done with the pipe, or
// when conn, a socket, is shut down. An error means that data was lost or repeated.
func (s *Set) Forward(index int, conn *os.File) error {
	f := s.List[index]
	var err error
	switch f.Kind {
	case jobapi.PipeTokens:
		lendTokens(s.tokens, conn)
		return nil
	case jobapi.PipeIn:
		err = sendInput(f.FD, conn)
	default:
		err = receiveOutput(f.FD, conn)
	}
	unix.Close(f.FD) // the process at its other end may be waiting for that
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("the connection to the command's node broke")
	}
	return err
}

func poll(fds ...unix.PollFd) ([]unix.PollFd, error) {
	return fds, signals.Retry(func() error { _, err := unix.Poll(fds, -1); return err })
}

// receiveOutput writes what the program has written to a pipe.
func receiveOutput(fd int, conn io.Reader) error {
	for buf := make([]byte, maxChunk); ; {
		data, err := readChunk(conn, buf)
		if err != nil || len(data) == 0 {
			return err
		}
		for len(data) > 0 {
			switch n, err := unix.Write(fd, data); err {
			case nil:
				data = data[n:]
			case unix.EINTR:
			case unix.EAGAIN:
				if _, err := poll(unix.PollFd{Fd: int32(fd), Events: unix.POLLOUT}); err != nil {
					return err
				}
			case unix.EPIPE: // the end of conn breaks the program's pipe too
				return nil
			default:
				return err
			}
		}
	}
}

// errShared says that the program has got bytes which another reader of the pipe has got too.
var errShared = errors.New("another process read from the pipe at the same time")

// sendInput offers the program what a pipe holds, and removes what the program has read.
func sendInput(fd int, conn *os.File) error {
	var own [2]int // tee and splice never block, whatever the flags of the caller's pipe are, but they need a second one
	if err := unix.Pipe2(own[:], unix.O_CLOEXEC); err != nil {
		return err
	}
	from, to := os.NewFile(uintptr(own[0]), "pipe"), os.NewFile(uintptr(own[1]), "pipe")
	defer from.Close()
	defer to.Close()
	offered, removed := make([]byte, maxChunk), make([]byte, maxChunk)
	for {
		ready, err := poll(unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}, unix.PollFd{Fd: int32(conn.Fd()), Events: unix.POLLIN})
		if err != nil {
			return err
		} else if ready[1].Revents != 0 { // the program has ended
			_, err = readNumber(conn)
			return err
		}
		n, err := unix.Tee(fd, own[1], maxChunk, unix.SPLICE_F_NONBLOCK)
		if err == unix.EAGAIN || err == unix.EINTR {
			continue
		} else if err == nil {
			_, err = io.ReadFull(from, offered[:n])
		}
		if err != nil {
			return err
		}
		writeChunk(conn, offered[:n]) // if that fails, the answer says whether it matters
		read, err := readNumber(conn)
		if err != nil || read == done {
			return err
		}
		got, _ := unix.Splice(fd, nil, own[1], nil, read, unix.SPLICE_F_NONBLOCK)
		if _, err := io.ReadFull(from, removed[:max(got, 0)]); err != nil || !bytes.Equal(removed[:max(got, 0)], offered[:read]) {
			return errShared
		}
		if read < int(n) {
			return nil
		}
	}
}

// lendTokens lends the program the idle tokens of the job server at a path, and returns them all in the end.
func lendTokens(path string, conn io.ReadWriter) {
	// Other users of the inherited descriptors may rely on blocking reads.
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return // the program still has the one slot in which it runs
	}
	defer unix.Close(fd)
	var lent []byte
	defer func() { unix.Write(fd, lent) }() // the pipe has held them before, so it has room
	for b := make([]byte, 1); ; {
		if _, err := io.ReadFull(conn, b); err != nil {
			return
		}
		switch {
		case b[0] == borrow:
			n, _ := unix.Read(fd, b)
			lent = append(lent, b[:max(n, 0)]...)
			conn.Write([]byte{byte(max(n, 0))}) // the next read notices a failure
		case len(lent) > 0:
			unix.Write(fd, lent[len(lent)-1:])
			lent = lent[:len(lent)-1]
		}
	}
}
