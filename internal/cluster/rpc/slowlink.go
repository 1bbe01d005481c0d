package rpc

import (
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// A client node's network may be slow, and its own transfers then delay or displace the pings of all its links.
// Timeouts therefore grow with the round-trip time, as long as anything arrives at all.
const (
	// slackTrips is how many round trips are added to a timeout: enough for four retransmissions of one packet.
	slackTrips = 32
	// maxSlack bounds that addition.
	maxSlack = 30 * time.Second
	// minProgress is how many bytes the peer must acknowledge to show that it is alive. The kernel of a stopped
	// process acknowledges pings too, but they do not add up to this before a timeout.
	minProgress = 4 << 10
	// maxUnsent bounds the bytes that wait in the kernel, ahead of the next ping or of another stream's data.
	maxUnsent = 64 << 10
)

func slackFor(rtt time.Duration) time.Duration { return min(slackTrips*rtt, maxSlack) }

// network is the state of a client node's network, judged from all its links.
type network struct {
	rtt   time.Duration // the longest
	quiet time.Duration // since the last packet arrived
}

// survey reads the kernel's figures for the links of client nodes, and counts their progress as a sign of life.
func (e *Endpoint) survey(links []*link) network {
	nw := network{quiet: math.MaxInt64}
	for _, l := range links {
		if !l.roaming {
			continue
		}
		info := l.raw.info()
		if info == nil {
			continue
		}
		if info.Bytes_acked-l.acked >= minProgress {
			l.acked = info.Bytes_acked
			l.raw.excuse()
		} else if l.raw.silence() < watchTick {
			l.acked = info.Bytes_acked
		}
		l.rtt = time.Duration(info.Rtt) * time.Microsecond
		nw.rtt = max(nw.rtt, l.rtt)
		nw.quiet = min(nw.quiet, l.raw.silence(), time.Duration(min(info.Last_ack_recv, info.Last_data_recv))*time.Millisecond)
	}
	if e.dialsOnly() {
		e.slack.Store(int64(slackFor(nw.rtt)))
	}
	return nw
}

// silenceLimit returns how long a client node's link may be silent.
func (nw network) silenceLimit(l *link) time.Duration {
	switch {
	case !l.dialled:
		return goneAfter + slackFor(l.rtt)
	case nw.quiet > deadAfter+2*nw.rtt: // the network is gone
		return deadAfter
	}
	return deadAfter + slackFor(nw.rtt)
}

// dialTimeout bounds making a connection or opening a stream.
func (e *Endpoint) dialTimeout() time.Duration { return dialLimit + time.Duration(e.slack.Load()) }

// info returns the kernel's figures for the connection, or nil if it is closed.
func (c *rawConn) info() (info *unix.TCPInfo) {
	c.control(func(fd int) {
		if got, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			info = got
		}
	})
	return info
}

// limitUnsent applies maxUnsent. If the kernel refuses, the link is only less responsive.
func (c *rawConn) limitUnsent() {
	c.control(func(fd int) { unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent) })
}
