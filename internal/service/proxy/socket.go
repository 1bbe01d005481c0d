package proxy

import (
	"io"
	"net"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// A socket is the TCP connection of a client or a local replica. It has a linger time of zero until it has ended
// cleanly, so that the kernel resets it if the daemon dies.
type socket struct {
	*net.TCPConn
	raw     syscall.RawConn
	done    func()      // called on release, if set
	writing atomic.Bool // a write is under way, or has failed
}

func newSocket(c *net.TCPConn, done func()) *socket {
	raw, _ := c.SyscallConn() // fails only for nil
	return &socket{TCPConn: c, raw: raw, done: done}
}

// Read does not mistake a reset for an end of file. The kernel reports a reset only once, possibly to a write.
func (s *socket) Read(p []byte) (int, error) {
	n, err := s.TCPConn.Read(p)
	if err == io.EOF && s.writing.Load() && control(s.raw, connected) != nil && s.writing.Load() {
		err = unix.ECONNRESET
	}
	return n, err
}

func connected(fd int) error {
	_, err := unix.Getpeername(fd)
	return err
}

func (s *socket) send(b []byte) error {
	s.writing.Store(true)
	_, err := s.Write(b[headroom:])
	s.writing.Store(err != nil)
	return err
}

func (s *socket) release(clean bool) {
	if clean {
		s.SetLinger(-1) // the kernel may still have bytes to deliver
	}
	s.Close()
	if s.done != nil {
		s.done()
	}
}
