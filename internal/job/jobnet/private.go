package jobnet

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

// ParseSubnet reads a value for Config.Subnet.
func ParseSubnet(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if err != nil || !p.Addr().Is4() || !p.Addr().IsGlobalUnicast() || p != p.Masked() || p.Bits() < 8 || p.Bits() > 29 {
		return netip.Prefix{}, fmt.Errorf("%q is not an IPv4 subnet of /8 to /29, such as %v", text, DefaultSubnet)
	}
	return p, nil
}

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

func (n *Network) connectPrivate(job ids.Job) error {
	h := n.host
	if err := CheckSubnet(h.cfg.Subnet); err != nil {
		return err
	}
	link, err := n.allocate(job)
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.routing, err = syncRouting()
	h.mu.Unlock()
	route := hostRoute(link, n.addr)
	route.Table = routeTable
	if err := cmp.Or(err, netlink.RouteReplace(route)); err != nil {
		return err
	}
	gateway := h.cfg.Subnet.Addr().Next() // no interface has it
	return n.ns.Do(func() error {
		link, err := raise(mainLink)
		if err != nil {
			return err
		}
		return cmp.Or(netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(n.addr, 32)}), addNeighbour(link, gateway, nodeMAC),
			netlink.RouteAdd(hostRoute(link, gateway)), netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway.AsSlice()}),
			setSysctl("ipv4/tcp_tw_reuse", "1"), // else closed connections use up the proxy's ports at 470 a second
			setSysctl("ipv4/ip_unprivileged_port_start", "0"))
	})
}

// allocate takes a free address by creating the link that is named after it. The search begins at the job's ID, so
// that an address is rarely reused while the node still tracks its connections.
func (n *Network) allocate(job ids.Job) (netlink.Link, error) {
	subnet := n.host.cfg.Subnet
	first, size := binary.BigEndian.Uint32(subnet.Addr().AsSlice())+2, uint64(1)<<(32-subnet.Bits())-3
	for i := range size {
		n.addr, _ = netip.AddrFromSlice(binary.BigEndian.AppendUint32(nil, first+uint32((uint64(job)+i)%size)))
		if link, err := addVeth(n.ns, privatePrefix, mainLink, n.addr); !errors.Is(err, fs.ErrExist) {
			n.spec.Address = n.addr.String()
			return link, err
		}
	}
	return nil, errs.E(errs.Busy, "", "", "all addresses of the setting job-subnet, %v, are in use", subnet)
}
