package jobnet

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io/fs"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

// CheckSubnet refuses a subnet whose jobs would hide other machines from this one.
func CheckSubnet(subnet netip.Prefix) error {
	own, err := ifaddr.List()
	for _, a := range own {
		if a.Prefix.Overlaps(subnet) {
			return errs.E(errs.Invalid, "", "", "the setting job-subnet, %v, overlaps this machine's network %v", subnet, a.Prefix.Masked())
		}
	}
	return err
}

func (n *Network) connectPrivate() error {
	m, connect := n.spec.Member, n.connectToNode
	if m != nil && m.Internal {
		connect = n.connectToNothing
	}
	if err := connect(); err != nil {
		return err
	}
	err := n.ns.Do(func() error {
		link, err := raise(mainLink)
		if err != nil {
			return err
		}
		return cmp.Or(n.addAddresses(link), n.addRoutes(link),
			setSysctl("ipv4/tcp_tw_reuse", "1"), // else closed connections use up the proxy's ports at 470 a second
			setSysctl("ipv4/ip_unprivileged_port_start", "0"))
	})
	if err == nil && (m == nil || !m.Internal) {
		awaitCarrier(linkName(privatePrefix, n.addr))
	}
	return err
}

// addAddresses puts a service's address first, since programs announce that one to their peers.
func (n *Network) addAddresses(link netlink.Link) (err error) {
	for i, addr := range slices.DeleteFunc(n.serverAddrs(), netip.Addr.IsLoopback) {
		bits := addr.BitLen()
		if i == 0 && n.spec.Member != nil { // some servers admit only their own subnet
			bits = ServiceSubnet.Bits()
		}
		err = cmp.Or(err, netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(addr, bits)}))
	}
	return err
}

func (n *Network) addRoutes(link netlink.Link) error {
	m, gateway := n.spec.Member, n.host.gateway()
	out := &netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway.AsSlice(), Src: n.addr.AsSlice()}
	if m != nil && m.Internal { // a UDP reply needs some route before its mark can divert it
		out.Dst = ipNet(standIns.Addr(), standIns.Bits())
	}
	toGateway := hostRoute(link, gateway)
	toGateway.Src = out.Src
	err := cmp.Or(addNeighbour(link, gateway, nodeMAC), netlink.RouteAdd(toGateway), netlink.RouteAdd(out))
	if m != nil {
		for _, subnet := range subnetsOf(m) {
			route := localRoute(subnet, unix.RT_TABLE_LOCAL)
			route.Src = parseAddr(m.Address).AsSlice()
			err = cmp.Or(err, netlink.RouteReplace(route))
		}
	}
	return err
}

// connectToNothing keeps both ends of the link in the namespace, so that no rule is needed to confine the job.
func (n *Network) connectToNothing() error {
	n.addr = n.host.gateway().Next()
	n.spec.Address = n.addr.String()
	return n.ns.Do(func() error {
		_, err := addVeth(n.ns, internalPrefix, mainLink, n.addr)
		return err
	})
}

func (n *Network) connectToNode() error {
	h := n.host
	if err := CheckSubnet(h.cfg.Subnet); err != nil {
		return err
	}
	link, err := n.allocate(n.job)
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.routing, err = syncRouting()
	h.mu.Unlock()
	route := hostRoute(link, n.addr)
	route.Table = routeTable
	return cmp.Or(err, netlink.RouteReplace(route))
}

// allocate takes a free address by creating the link that is named after it. The search begins at the job's ID, so
// that an address is rarely reused while the node still tracks its connections.
func (n *Network) allocate(job ids.Job) (netlink.Link, error) {
	subnet := n.host.cfg.Subnet
	first, size := binary.BigEndian.Uint32(subnet.Addr().AsSlice())+2, uint64(1)<<(32-subnet.Bits())-3
	for i := range size {
		n.addr = addr4(first + uint32((uint64(job)+i)%size))
		if link, err := addVeth(n.ns, privatePrefix, mainLink, n.addr); !errors.Is(err, fs.ErrExist) {
			n.spec.Address = n.addr.String()
			return link, err
		}
	}
	return nil, errs.E(errs.Busy, "", "", "all addresses of the setting job-subnet, %v, are in use", subnet)
}
