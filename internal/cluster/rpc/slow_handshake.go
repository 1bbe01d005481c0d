package rpc

import (
	"crypto/tls"
	"net"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// An abandoned handshake has cost both nodes most of its CPU time. With a fixed limit, overloaded nodes that have lost
// their connections start handshakes faster than they complete them, and never recover.

// slowestHandshake bounds a handshake between nodes.
const slowestHandshake = 4 * handshakeLimit

// repeatedHandshakeLimit returns the time for a handshake after one or more failed attempts.
func repeatedHandshakeLimit(fails int) time.Duration {
	return min(time.Duration(fails)*handshakeLimit, slowestHandshake)
}

// extendHandshake gives a node that dials in slowestHandshake. Anyone can claim to be a node, so half of the gate's
// places keep the short limit.
func extendHandshake(h *tls.ClientHelloInfo, g *gate) error {
	isLane := func(protocol string) bool { return slices.Contains(alpn[:], protocol) }
	if !slices.ContainsFunc(h.SupportedProtos, isLane) || g.crowded(addrOf(h.Conn)) {
		return nil
	}
	return h.Conn.SetDeadline(time.Now().Add(slowestHandshake))
}

// requireAcks makes the connection fail once the peer's kernel is silent for handshakeLimit, or has rebooted. A long
// handshake then waits only for a slow daemon. end restores the defaults.
func (c *rawConn) requireAcks() (end func()) {
	set := func(every, limit time.Duration) { // after an error, the handshake's deadline still applies
		if tcp, ok := c.Conn.(*net.TCPConn); ok {
			_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: every, Interval: every})
		}
		c.control(func(fd int) {
			_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
		})
	}
	set(time.Second, handshakeLimit)
	return func() { set(0, 0) }
}

// overloaded reports whether the peer has just completed a slow handshake, and its kernel still answers. It will be as
// slow with pings, and closing the link would only cost it another handshake.
func (l *link) overloaded() bool {
	return l.slowStart && time.Since(l.made) < slowestHandshake && !l.raw.stuck()
}
