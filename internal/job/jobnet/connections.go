package jobnet

import (
	"context"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// settleLimit is how long a migration waits for connections to be accepted, and for closed ones to end.
	settleLimit = 500 * time.Millisecond
	// lingerLimit is how long the network of a job that has exited remains for what the job has sent last.
	lingerLimit = 10 * time.Second
	// socketPoll is how often both are checked.
	socketPoll = 10 * time.Millisecond
)

// Quiesce makes new connections to a LAN job wait until Open, and lets the job accept the pending ones, which CRIU
// cannot dump.
func (n *Network) Quiesce(ctx context.Context) error {
	if n == nil || !n.spec.OnLAN() {
		return nil
	}
	if err := n.change(func(l *lan) error { return l.gate.delay() }); err != nil {
		return err
	}
	unaccepted := func(s *netlink.Socket) bool { return s.State == netlink.TCP_LISTEN && s.RQueue > 0 }
	left, err := n.await(ctx.Done(), settleLimit, func(s *netlink.Socket) bool { return unaccepted(s) || s.State == netlink.TCP_SYN_RECV })
	if i := slices.IndexFunc(left, unaccepted); i >= 0 { // a stalled handshake must not pin the job
		return errs.E(errs.Busy, "", "", "it has not yet accepted a connection to its port %d", left[i].ID.SourcePort)
	}
	return err
}

// Linger waits until the peers of a job that has exited have acknowledged all that it has sent. It reports
// whether data remains.
func (n *Network) Linger(giveUp <-chan struct{}) (unsent bool) {
	if n == nil {
		return false
	}
	left, _ := n.await(giveUp, lingerLimit, n.closing) // a closed network has nothing to wait for
	return slices.ContainsFunc(left, hasData)
}

// Drain waits until the connections that a frozen job has closed are complete. No process owns them, so CRIU would
// leave their data behind.
func (n *Network) Drain(ctx context.Context) error {
	if n == nil {
		return nil
	}
	left, err := n.await(ctx.Done(), settleLimit, n.closing)
	if i := slices.IndexFunc(left, hasData); i >= 0 {
		return errs.E(errs.Busy, "", "", "a connection that it has closed is still delivering data to %v", left[i].ID.Destination)
	}
	return err
}

// closing reports whether a closed socket waits for an acknowledgement from outside.
func (n *Network) closing(s *netlink.Socket) bool {
	return s.INode == 0 && s.WQueue > 0 && !s.ID.Destination.IsLoopback() && !s.ID.Destination.Equal(n.addr.AsSlice())
}

// hasData reports whether a closed socket has more to send than its FIN, which counts as one byte.
func hasData(s *netlink.Socket) bool { return s.WQueue > 1 }

// await waits until no TCP socket is busy, and returns those that still are after the limit.
func (n *Network) await(giveUp <-chan struct{}, limit time.Duration, busy func(*netlink.Socket) bool) (left []*netlink.Socket, err error) {
	for began := time.Now(); ; {
		left = nil
		err = n.ns.Do(func() error {
			v4, err := netlink.SocketDiagTCP(unix.AF_INET)
			v6, _ := netlink.SocketDiagTCP(unix.AF_INET6) // the kernel may lack IPv6
			left = slices.DeleteFunc(append(v4, v6...), func(s *netlink.Socket) bool { return !busy(s) })
			return err
		})
		if err != nil || len(left) == 0 || time.Since(began) > limit {
			return left, errs.Wrap(err, "list the job's connections", "")
		}
		select {
		case <-giveUp:
			return left, nil
		case <-time.After(socketPoll):
		}
	}
}
