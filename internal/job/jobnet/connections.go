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
	// acceptLimit is how long a job may take to accept its pending connections before it is frozen.
	acceptLimit = 500 * time.Millisecond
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
	left, err := n.await(ctx.Done(), acceptLimit, func(s *netlink.Socket) bool { return unaccepted(s) || s.State == netlink.TCP_SYN_RECV })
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
	left, _ := n.await(giveUp, lingerLimit, func(s *netlink.Socket) bool { // a closed network has nothing to wait for
		inside := s.ID.Destination.IsLoopback() || s.ID.Destination.Equal(n.addr.AsSlice())
		return s.State != netlink.TCP_LISTEN && s.WQueue > 1 && !inside // a FIN counts as one byte
	})
	return len(left) > 0
}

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
