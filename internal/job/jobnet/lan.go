package jobnet

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

const (
	// announceEvery is how often a job's address is announced, for neighbours that were cut off when it moved.
	announceEvery = 10 * time.Second
	// announceFor is how long it is announced in every round after the gate has opened, in case frames are lost.
	announceFor = 3 * time.Second
)

// lan is the state of a LAN network.
type lan struct {
	gate *gate
	arp  *ifaddr.ARP

	wanted  bool          // the gate is to be open
	pending bool          // it has yet to be opened
	lease   clock.Instant // 0: there is none

	opened, announced time.Time
}

func (l *lan) close() {
	l.gate.conn.CloseLasting()
	l.arp.Close()
}

// NewMAC returns a random, locally administered hardware address.
func NewMAC() net.HardwareAddr {
	mac := net.HardwareAddr{0x02, 0, 0, 0, 0, 0}
	rand.Read(mac[1:])
	return mac
}

// connectLAN creates the links, and leaves the job's ends down.
func (n *Network) connectLAN() (err error) {
	if n.addr, err = netip.ParseAddr(n.spec.Address); err != nil {
		return err
	}
	up, err := UplinkFor(n.addr)
	if err != nil {
		return err
	}
	if n.spec.MAC == nil { // not derived from the address: an earlier holder's link may linger
		n.spec.MAC = NewMAC()
	}
	if err := netlink.LinkAdd(up.macvlan(n.ns, n.spec.MAC)); err != nil {
		return errs.Wrap(err, "add a macvlan to", up.Interface.Name)
	}
	if err := deleteLink(linkName(lanPrefix, n.addr)); err != nil { // of such a holder
		return err
	}
	if _, err := addVeth(n.ns, lanPrefix, nodeLink, n.addr); err != nil {
		return err
	}
	return n.ns.Do(func() error {
		link, err := netlink.LinkByName(mainLink)
		if err != nil {
			return err
		}
		// CRIU cannot dump Multipath TCP connections. Programs fall back to TCP.
		return cmp.Or(installGate(mainLink, nodeLink), except(setSysctl("mptcp/enabled", "0"), fs.ErrNotExist),
			netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(n.addr, up.Own.Bits())}))
	})
}

func (n *Network) attachLAN() error {
	return n.ns.Do(func() error {
		ifi, err := net.InterfaceByName(mainLink)
		if err != nil {
			return err
		}
		l := new(lan)
		if l.arp, err = ifaddr.OpenARP(ifi); err != nil {
			return err
		}
		if l.gate, err = openGate(); err != nil {
			return errors.Join(err, l.arp.Close())
		}
		n.lan = l
		return nil
	})
}

// change calls f if n is a LAN network that is not closed.
func (n *Network) change(f func(*lan) error) error {
	if n == nil || !n.spec.OnLAN() {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed || n.lan == nil {
		return nil
	}
	return errs.Wrap(f(n.lan), "job address", n.spec.Address)
}

// Raise gives the job its routes, with the gate still closed. From then on, this node's other LAN jobs no longer
// reach the address elsewhere.
func (n *Network) Raise() error {
	return n.change(func(*lan) error {
		up, err := UplinkFor(n.addr)
		if err != nil {
			return err
		}
		if err := n.ns.Do(func() error {
			link, err := raise(mainLink)
			if err != nil {
				return err
			}
			for _, r := range up.routes {
				err = cmp.Or(err, netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: r.Dst, Gw: r.Gw, Priority: r.Priority}))
			}
			_, down := raise(nodeLink)
			return cmp.Or(err, down)
		}); err != nil {
			return err
		}
		return n.routeToNode()
	})
}

// routeToNode routes the node's current addresses, floating ones too, through the veth pair. A macvlan cannot
// reach its parent.
func (n *Network) routeToNode() error {
	own, err := ifaddr.List()
	if err != nil {
		return err
	}
	return n.ns.Do(func() error {
		link, err := netlink.LinkByName(nodeLink)
		if err != nil {
			return err
		}
		routes, err := routesOf(link.Attrs().Index)
		for _, r := range routes {
			before := len(own)
			own = slices.DeleteFunc(own, func(a ifaddr.Addr) bool { return r.Dst != nil && r.Dst.IP.Equal(a.Prefix.Addr().AsSlice()) })
			if len(own) == before {
				err = cmp.Or(err, netlink.RouteDel(&r))
			}
		}
		for _, a := range own {
			if addr := a.Prefix.Addr(); addr.IsGlobalUnicast() {
				err = cmp.Or(err, addNeighbour(link, addr, nodeMAC), netlink.RouteReplace(hostRoute(link, addr)))
			}
		}
		return err
	})
}

// routeFromNode is the reverse of routeToNode. It is repeated because the route goes with its source address.
func (n *Network) routeFromNode() error {
	up, err := UplinkFor(n.addr)
	if err != nil {
		return err
	}
	link, err := netlink.LinkByName(linkName(lanPrefix, n.addr))
	if err != nil {
		return err
	}
	route := hostRoute(link, n.addr)
	route.Src = up.Own.Addr().AsSlice()
	return netlink.RouteReplace(route)
}

// Renew limits the use of the address to a lease. Without a call, there is no limit.
func (n *Network) Renew(until clock.Instant) error {
	return n.change(func(l *lan) error {
		if until <= l.lease {
			return nil
		}
		if l.lease = until; !l.wanted || !l.pending && l.gate.extend(until) == nil {
			return nil
		}
		return n.open(l)
	})
}

// Open lets traffic pass, after Raise, and announces the address. After an error it keeps trying in the background.
func (n *Network) Open() error { return n.change(n.open) }

func (n *Network) open(l *lan) error {
	l.wanted, l.opened = true, time.Now()
	if l.lease != 0 && l.lease <= clock.Now() { // Renew opens it
		l.pending = true
		return nil
	}
	err := cmp.Or(l.gate.open(l.lease), n.ns.Do(forgetUnresolved), n.routeFromNode(), n.announce(l))
	l.pending = err != nil
	return err
}

// forgetUnresolved drops the neighbours whose ARP requests met the closed gate. The kernel would wait a second
// before it asks again.
func forgetUnresolved() error {
	all, err := dump(func() ([]netlink.Neigh, error) { return netlink.NeighList(0, netlink.FAMILY_V4) })
	for _, neighbour := range all {
		if neighbour.State == netlink.NUD_INCOMPLETE {
			err = cmp.Or(err, except(netlink.NeighDel(&neighbour), fs.ErrNotExist))
		}
	}
	return err
}

func (n *Network) announce(l *lan) error {
	l.announced = time.Now()
	return except(l.arp.Announce(n.addr), syscall.ENOBUFS) // the gate has dropped it
}

// Shut drops all traffic until Open, so that the job's connections do not change.
func (n *Network) Shut() error {
	return n.change(func(l *lan) error {
		l.wanted = false
		return l.gate.shut()
	})
}

func (n *Network) tendLAN(l *lan) (err error) {
	switch {
	case !l.wanted:
		return nil
	case l.pending:
		err = n.open(l)
	case time.Since(l.opened) < announceFor || time.Since(l.announced) >= announceEvery:
		err = cmp.Or(n.announce(l), n.routeFromNode())
	}
	return cmp.Or(err, n.routeToNode())
}
