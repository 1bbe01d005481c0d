package shares

import (
	"maps"
	"net"
	"slices"
	"sync"
)

// listener is the net.Listener through which a port hands connections to one endpoint's server.
type listener struct {
	addr    net.Addr
	backlog chan *conn // has room for all connections of a port
	closing sync.Once
	closed  chan struct{}

	mu    sync.Mutex
	conns map[*conn]bool // nil after closeConns
}

func newListener(addr net.Addr) *listener {
	return &listener{addr: addr, backlog: make(chan *conn, maxConns+maxStrangerConns), closed: make(chan struct{}), conns: map[*conn]bool{}}
}

// deliver queues a connection for Accept. release is called once, when the connection is closed.
func (l *listener) deliver(tcp *net.TCPConn, release func()) {
	c := &conn{TCPConn: tcp}
	c.release = sync.OnceFunc(func() {
		l.mu.Lock()
		delete(l.conns, c)
		l.mu.Unlock()
		release()
	})
	l.mu.Lock()
	open := l.conns != nil
	if open {
		l.conns[c] = true
	}
	l.mu.Unlock()
	if !open {
		c.Close()
		return
	}
	l.backlog <- c
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close leaves the connections open, so that a server can finish its replies.
func (l *listener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return nil
}

// closeConns closes all connections, including those that were not accepted or are delivered later.
func (l *listener) closeConns() {
	l.mu.Lock()
	conns := slices.Collect(maps.Keys(l.conns))
	l.conns = nil
	l.mu.Unlock()
	for _, c := range conns {
		c.Close()
	}
}

func (l *listener) Addr() net.Addr { return l.addr }

// conn gives its place back when it is closed. It embeds the concrete type, so that vectored writes work.
type conn struct {
	*net.TCPConn
	release func()
}

func (c *conn) Close() error {
	defer c.release()
	return c.TCPConn.Close()
}
