package rpc

import (
	"bufio"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// rawConn is the connection under TLS. It reads ahead, so that small TLS records
// do not cost a system call each; after hold it keeps what is written until
// flush, for the same reason; and it remembers when the peer was last heard.
type rawConn struct {
	net.Conn
	r     *bufio.Reader
	count *counts      // of the endpoint
	heard atomic.Int64 // when bytes last came, nanoseconds after base
	owed  atomic.Bool  // nothing has come since link.expect

	written atomic.Uint64 // bytes passed to Write

	mu   sync.Mutex // over w and held; held over writes to Conn, which close ends
	w    *bufio.Writer
	held bool

	socket     syscall.RawConn // nil if Conn has none
	collecting bool            // see beginDirect
	collected  []byte

	offersGreeting bool // of an accepted connection, once its handshake has ended
}

// base is the zero of heard: a monotonic clock, which stands still while the
// machine sleeps, as the peers' patience does not concern it then.
var base = time.Now()

func mono() int64 { return int64(time.Since(base)) }

func newRawConn(c net.Conn, buffer int, n *counts) *rawConn {
	r := &rawConn{Conn: c, count: n, r: bufio.NewReaderSize(c, buffer), w: bufio.NewWriterSize(c, buffer)}
	r.heard.Store(mono())
	if sc, ok := c.(syscall.Conn); ok {
		r.socket, _ = sc.SyscallConn()
	}
	return r
}

func (c *rawConn) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	if n > 0 {
		c.heard.Store(mono())
		c.owed.Store(false)
		c.count.heard.Add(uint64(n))
	}
	return n, err
}

func (c *rawConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.written.Add(uint64(len(p)))
	if c.collecting {
		c.collected = append(c.collected, p...)
		c.count.sent.Add(uint64(len(p)))
		return len(p), nil
	}
	n, err := c.w.Write(p)
	c.count.sent.Add(uint64(n))
	if err == nil && !c.held {
		err = c.w.Flush()
	}
	return n, err
}

// readAhead enlarges the buffer for reading, unless it holds bytes. Nobody may be reading.
func (c *rawConn) readAhead(buffer int) {
	if c.r.Size() < buffer && c.r.Buffered() == 0 {
		c.r = bufio.NewReaderSize(c.Conn, buffer)
	}
}

// hold makes writes wait for flush, or until there are so many bytes.
func (c *rawConn) hold(buffer int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.held = true
	if c.w.Size() < buffer && c.w.Buffered() == 0 {
		c.w = bufio.NewWriterSize(c.Conn, buffer)
	}
}

func (c *rawConn) flush() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.w.Flush()
}

// silence is how long nothing has come.
func (c *rawConn) silence() time.Duration { return time.Duration(mono() - c.heard.Load()) }

// excuse makes the silence so far count for nothing.
func (c *rawConn) excuse() { c.heard.Store(mono()) }

// progressing reports whether the peer's kernel is taking what we sent: on a slow
// network an answer to a ping waits behind megabytes.
func (c *rawConn) progressing() bool {
	queued := 0
	c.control(func(fd int) { queued, _ = unix.IoctlGetInt(fd, unix.SIOCOUTQ) })
	info := c.info()
	return queued > 0 && info != nil && info.Last_ack_recv < 1000 // milliseconds
}

// control calls f with the socket, unless it is closed.
func (c *rawConn) control(f func(fd int)) {
	if c.socket != nil {
		c.socket.Control(func(fd uintptr) { f(int(fd)) })
	}
}
