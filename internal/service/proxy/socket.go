package proxy

import (
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A socket is the TCP connection of a client or a local replica. It has a linger time of zero until it has been
// sent everything, so that the kernel resets it if the daemon dies.
type socket struct {
	*net.TCPConn
	raw     syscall.RawConn
	done    func()      // called on release, if set
	writing atomic.Bool // a write is under way, or has failed
	lingers bool
	in, out transfer
}

// A transfer makes the system calls of one direction. They never block, so it does not announce them to the Go
// scheduler, which would wake other threads for nothing.
type transfer struct {
	trap, flags uintptr
	wait        func(func(fd uintptr) bool) error // until try succeeds
	try         func(fd uintptr) bool             // call, bound once to avoid allocations

	buf   []byte
	n     uintptr
	errno syscall.Errno
}

func (t *transfer) call(fd uintptr) bool {
	for t.errno = unix.EINTR; t.errno == unix.EINTR; {
		t.n, _, t.errno = syscall.RawSyscall6(t.trap, fd, uintptr(unsafe.Pointer(&t.buf[0])), uintptr(len(t.buf)), t.flags, 0, 0)
	}
	return t.errno != unix.EAGAIN
}

// do moves some of p, which must not be empty.
func (t *transfer) do(p []byte) (int, error) {
	t.buf = p
	err := t.wait(t.try)
	if t.buf = nil; err != nil {
		return 0, err
	} else if t.errno != 0 {
		return 0, t.errno
	}
	return int(t.n), nil
}

func newSocket(c *net.TCPConn, done func()) *socket {
	raw, _ := c.SyscallConn() // fails only for nil
	s := &socket{TCPConn: c, raw: raw, done: done}
	s.in = transfer{trap: unix.SYS_RECVFROM, flags: unix.MSG_DONTWAIT, wait: raw.Read, try: s.in.call}
	s.out = transfer{trap: unix.SYS_SENDTO, flags: unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL, wait: raw.Write, try: s.out.call}
	return s
}

// Read does not mistake a reset for an end of file. The kernel reports a reset only once, possibly to a write.
func (s *socket) Read(p []byte) (int, error) {
	if n, err := s.in.do(p); n > 0 || err != nil {
		return n, err
	}
	if s.writing.Load() && control(s.raw, connected) != nil && s.writing.Load() {
		return 0, unix.ECONNRESET
	}
	return 0, io.EOF
}

func connected(fd int) error {
	_, err := unix.Getpeername(fd)
	return err
}

func (s *socket) send(b []byte) (sent int, _ error) {
	s.writing.Store(true)
	for b = b[headroom:]; sent < len(b); {
		n, err := s.out.do(b[sent:])
		if err != nil {
			return sent, err
		}
		sent += n
	}
	s.writing.Store(false)
	return sent, nil
}

// CloseWrite also keeps a later failure from discarding what has been sent, which is now complete.
func (s *socket) CloseWrite() error {
	s.linger()
	return s.TCPConn.CloseWrite()
}

// linger lets the kernel deliver the remaining bytes after Close.
func (s *socket) linger() {
	if !s.lingers {
		s.lingers = true
		s.SetLinger(-1)
	}
}

// undelivered reports whether the peer has yet to acknowledge bytes.
func (s *socket) undelivered() bool {
	var n int
	err := control(s.raw, func(fd int) (err error) {
		n, err = unix.IoctlGetInt(fd, unix.SIOCOUTQ)
		return err
	})
	return err == nil && n > 0
}

func (s *socket) release(clean bool) {
	if clean {
		s.linger()
	}
	s.Close()
	if s.done != nil {
		s.done()
	}
}
