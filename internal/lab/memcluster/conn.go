package memcluster

import (
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"
)

// conn is one end of a connection. A write never waits, because the writers of package rpc hold mutexes.
type conn struct {
	owner    *sockets
	at       netip.AddrPort
	peer     *conn
	readable sync.Cond // under Network.mu
	alarm    *time.Timer

	incoming      []segment
	closed        bool
	readDeadline  time.Time
	writeDeadline time.Time
}

// segment is one write, or the end of the stream if it has no data.
type segment struct {
	data    []byte
	arrival time.Time
}

// newConn requires Network.mu.
func (s *sockets) newConn(at netip.AddrPort) *conn {
	c := &conn{owner: s, at: at}
	c.readable.L = &s.mu
	c.alarm = time.AfterFunc(time.Hour, func() { c.update(func() {}) })
	c.alarm.Stop()
	s.conns[c] = true
	return c
}

// update calls f under the lock, and lets the reader look again.
func (c *conn) update(f func()) error {
	c.owner.mu.Lock()
	defer c.owner.mu.Unlock()
	f()
	c.readable.Broadcast()
	return nil
}

func passed(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

func (c *conn) Read(p []byte) (int, error) {
	c.owner.mu.Lock()
	defer c.owner.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case passed(c.readDeadline):
			return 0, os.ErrDeadlineExceeded
		}
		wake := c.readDeadline
		if len(c.incoming) > 0 && c.owner.passes(c.peer.at.Addr(), c.at.Addr()) {
			next := &c.incoming[0]
			if passed(next.arrival) {
				return c.consume(next, p)
			}
			if wake.IsZero() || next.arrival.Before(wake) {
				wake = next.arrival
			}
		}
		if !wake.IsZero() {
			c.alarm.Reset(time.Until(wake))
		}
		c.readable.Wait()
	}
}

// consume moves bytes from the first segment to p.
func (c *conn) consume(first *segment, p []byte) (int, error) {
	if first.data == nil {
		return 0, io.EOF
	}
	n := copy(p, first.data)
	if first.data = first.data[n:]; len(first.data) == 0 {
		c.incoming = c.incoming[1:]
	}
	return n, nil
}

func (c *conn) Write(p []byte) (int, error) {
	c.owner.mu.Lock()
	defer c.owner.mu.Unlock()
	switch {
	case c.closed:
		return 0, net.ErrClosed
	case passed(c.writeDeadline):
		return 0, os.ErrDeadlineExceeded
	case len(p) > 0:
		c.send(slices.Clone(p))
	}
	return len(p), nil
}

// send requires Network.mu, as does close.
func (c *conn) send(data []byte) {
	if c.peer.closed {
		return
	}
	c.peer.incoming = append(c.peer.incoming, segment{data, time.Now().Add(c.owner.latency(c.at.Addr()))})
	if len(c.peer.incoming) == 1 {
		c.peer.readable.Broadcast()
	}
}

func (c *conn) close() {
	if !c.closed {
		c.send(nil)
	}
	c.closed, c.incoming = true, nil
	c.alarm.Stop()
	c.readable.Broadcast()
	delete(c.owner.conns, c)
}

func (c *conn) Close() error         { return c.update(c.close) }
func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.at) }
func (c *conn) RemoteAddr() net.Addr { return c.peer.LocalAddr() }

func (c *conn) SetDeadline(t time.Time) error {
	return c.update(func() { c.readDeadline, c.writeDeadline = t, t })
}
func (c *conn) SetReadDeadline(t time.Time) error  { return c.update(func() { c.readDeadline = t }) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.update(func() { c.writeDeadline = t }) }
