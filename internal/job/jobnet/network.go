package jobnet

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/netns"
)

// Network is the network of one job on this node. A nil Network stands for the node's own: Dial connects to the
// node's loopback, and the methods that change a network do nothing.
type Network struct {
	host *Host
	ns   *netns.Namespace
	spec jobstate.Network
	addr netip.Addr

	mu     sync.Mutex // guards what follows, and is held while the namespace changes
	closed bool
	dns    *relay
	lan    *lan // nil for a private network
}

// Spec returns the network's description, with its addresses.
func (n *Network) Spec() *jobstate.Network { return new(n.spec) }

// attach opens what the daemon keeps in the namespace.
func (n *Network) attach() (err error) {
	if n.spec.OnLAN() {
		if err := n.attachLAN(); err != nil {
			return err
		}
	}
	n.dns = newRelay(n.ns)
	if err := n.dns.follow(n.host.cfg.ResolvConf); err != nil { // tend tries again
		n.host.cfg.Log.Warn("cannot relay a job's DNS queries", "addr", n.addr, "err", err)
	}
	return nil
}

func (n *Network) tend() error {
	err := n.change(n.tendLAN)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed || n.dns == nil {
		return err
	}
	return errors.Join(err, n.dns.follow(n.host.cfg.ResolvConf))
}

// Dial connects to a TCP port of the job, and returns a *net.TCPConn. It tries the loopback addresses last, because
// many servers trust their local clients.
func (n *Network) Dial(ctx context.Context, port uint16) (net.Conn, error) {
	addrs := []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}
	if n != nil {
		addrs = append([]netip.Addr{n.addr}, addrs...)
	}
	c, refused := n.dial(ctx, netip.AddrPortFrom(addrs[0], port))
	if !errors.Is(refused, syscall.ECONNREFUSED) {
		return c, refused
	}
	for _, addr := range addrs[1:] {
		if c, err := n.dial(ctx, netip.AddrPortFrom(addr, port)); err == nil {
			return c, nil
		}
	}
	return nil, refused
}

func (n *Network) dial(ctx context.Context, to netip.AddrPort) (c net.Conn, err error) {
	d := net.Dialer{KeepAlive: -1} // both ends are on this machine
	if n == nil {
		return d.DialContext(ctx, "tcp", to.String())
	}
	err = n.ns.Visit(func(leave func()) (err error) {
		left := false
		d.Control = func(_, _ string, _ syscall.RawConn) error { // the socket exists
			if left { // Go retries after a connection to itself, and that socket would be the node's
				return syscall.ECONNREFUSED
			}
			left = true
			leave()
			return nil
		}
		c, err = d.DialContext(ctx, "tcp", to.String())
		return err
	})
	return c, err
}

// Remove disconnects the network and closes it. Closed sockets can keep a namespace and its links for minutes.
func (n *Network) Remove() { n.close(true) }

// Close leaves the network for the next daemon.
func (n *Network) Close() { n.close(false) }

func (n *Network) close(remove bool) {
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		return
	}
	if n.closed = true; remove {
		if err := n.ns.Do(func() error { return errors.Join(deleteLink(nodeLink), deleteLink(mainLink)) }); err != nil {
			n.host.cfg.Log.Warn("cannot remove a job's network", "addr", n.addr, "err", err)
		}
	}
	if n.dns != nil {
		n.dns.close()
	}
	if n.lan != nil {
		n.lan.close()
	}
	n.ns.Close()
	n.host.track(n, false)
}

// deleteLink succeeds if there is no such link.
func deleteLink(name string) error {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkDel(link)
	}
	if errors.As(err, new(netlink.LinkNotFoundError)) || errors.Is(err, syscall.ENODEV) {
		return nil
	}
	return err
}
