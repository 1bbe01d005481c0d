package jobnet

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"

	"github.com/unum-os/unum/internal/base/ids"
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
	job  ids.Job
	ipv6 bool // it can be shown IPv6 clients

	mu     sync.Mutex // guards what follows, and is held while the namespace changes
	closed bool
	dns    *relay
	peers  *interceptor // of an application's member
	lan    *lan         // nil for a private network
}

// Spec returns the network's description, with its addresses.
func (n *Network) Spec() *jobstate.Network { return new(n.spec) }

func (n *Network) private() bool { return n != nil && n.spec.Mode == jobstate.PrivateNetwork }

// attach opens what the daemon keeps in the namespace.
func (n *Network) attach() (err error) {
	if n.spec.OnLAN() {
		err = n.attachLAN()
	} else {
		err = n.ns.Do(n.steer)
	}
	if err != nil {
		return err
	}
	if n.dns = newRelay(n); n.spec.Member != nil {
		return n.ns.Do(n.attachMember)
	}
	if err := n.dns.follow(n.host.cfg.ResolvConf); err != nil { // tend tries again
		n.host.cfg.Log.Warn("cannot relay a job's DNS queries", "addr", n.addr, "err", err)
	}
	return nil
}

func (n *Network) attachMember() (err error) {
	if n.host.peers == nil {
		return errors.New("this node does not connect applications")
	}
	if n.peers, err = newInterceptor(n.job, n.host.peers); err != nil {
		return err
	}
	return n.dns.listen(resolverAddr, func(ctx context.Context, query []byte) []byte { return n.resolve(ctx, query, true) }, n.resolveStream)
}

func (n *Network) tend() error {
	err := n.change(n.tendLAN)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed || n.dns == nil || n.spec.Member != nil {
		return err
	}
	return errors.Join(err, n.dns.follow(n.host.cfg.ResolvConf))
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
	if n.peers != nil {
		n.peers.close()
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
