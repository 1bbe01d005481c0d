package rpc

import (
	"syscall"

	"github.com/unum-os/unum/internal/base/wire"
)

// Waking a link's writer takes longer than writing a small frame. So a sender that finds the link idle writes its
// frame itself, as far as the socket takes it without waiting.

// directLimit bounds such a frame, in bytes. With TLS's overhead it fits the smallest buffer of a rawConn.
const directLimit = callBuffer / 2

// sendDirect sends f on the caller's goroutine, and reports false if f must be queued instead. It never waits.
func (l *link) sendDirect(f frame) bool {
	if f.size() > directLimit || !l.out.claim() {
		return false
	}
	defer l.out.release()
	if !l.raw.beginDirect() {
		return false
	}
	err := wire.WriteFrame(l.conn, f.typ, f.header, f.body)
	if !l.raw.endDirect() {
		l.out.put(frame{typ: frameNone}, true)
	}
	if err != nil {
		l.cancel(lost(l.peer, err))
	}
	return true
}

// beginDirect makes Write collect its bytes for endDirect, unless earlier ones are unsent.
func (c *rawConn) beginDirect() bool {
	if !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	c.collecting = c.socket != nil && c.held && c.w.Buffered() == 0
	return c.collecting
}

// endDirect writes the collected bytes without waiting, and reports whether the socket took them all. The next flush
// sends the rest, or reports the error.
func (c *rawConn) endDirect() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	rest := c.collected
	c.collecting, c.collected = false, c.collected[:0]
	_ = c.socket.Write(func(fd uintptr) bool {
		if n, _ := syscall.Write(int(fd), rest); n > 0 {
			rest = rest[n:]
		}
		return true
	})
	_, _ = c.w.Write(rest) // into the empty buffer
	return len(rest) == 0
}
