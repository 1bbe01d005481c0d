package jobnet

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/ifaddr"
	"github.com/unum-os/unum/internal/sys/netns"
)

// Uplink is the node's interface on a LAN.
type Uplink struct {
	Interface *net.Interface
	Own       netip.Prefix // the node's address, with the length of the subnet
	Gateway   netip.Addr   // of its default route; may be zero

	routes []netlink.Route // those through a router in the subnet
}

// UplinkFor returns the Ethernet interface whose subnet contains addr; class NotFound if there is none.
func UplinkFor(addr netip.Addr) (*Uplink, error) {
	own, err := ifaddr.List()
	if err != nil {
		return nil, err
	}
	for _, a := range own {
		if a.Prefix.IsSingleIP() || !a.Prefix.Contains(addr) {
			continue
		}
		const working = net.FlagUp | net.FlagBroadcast
		ifi, err := net.InterfaceByIndex(a.Index)
		if err != nil || ifi.Flags&working != working || len(ifi.HardwareAddr) != len(jobMAC) {
			continue
		}
		up := &Uplink{Interface: ifi, Own: a.Prefix}
		routes, err := routesOf(a.Index)
		for _, r := range slices.Backward(routes) { // the preferred one is listed first
			if via, _ := netip.AddrFromSlice(r.Gw.To4()); a.Prefix.Contains(via) {
				if up.routes = append(up.routes, r); r.Dst == nil || r.Dst.IP.IsUnspecified() {
					up.Gateway = via
				}
			}
		}
		return up, err
	}
	return nil, errs.E(errs.NotFound, "address", addr.String(), "the node has no Ethernet interface in its subnet")
}

// Probe checks that a job could use addr. Class Exists: this machine or another one does, or it is reserved.
func (u *Uplink) Probe(ctx context.Context, addr netip.Addr) error {
	own, err := ifaddr.List()
	switch {
	case err != nil:
		return err
	case !u.Own.Contains(addr.Prev()) || !u.Own.Contains(addr.Next()):
		return errs.E(errs.Exists, "address", addr.String(), "it is the network or broadcast address of %v", u.Own.Masked())
	case addr == u.Gateway, slices.ContainsFunc(own, func(a ifaddr.Addr) bool { return a.Prefix.Addr() == addr }):
		return errs.E(errs.Exists, "address", addr.String(), "the node or its router uses it")
	}
	arp, err := ifaddr.OpenARP(u.Interface)
	if err != nil {
		return err
	}
	defer arp.Close()
	user, err := arp.Probe(ctx, addr)
	if user != nil {
		return errs.E(errs.Exists, "address", addr.String(), "the machine with the hardware address %v uses it", user)
	}
	return err
}

func (u *Uplink) macvlan(ns *netns.Namespace, mac net.HardwareAddr) *netlink.Macvlan {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.ParentIndex, attrs.HardwareAddr, attrs.Namespace = mainLink, u.Interface.Index, mac, netlink.NsFd(ns.FD())
	return &netlink.Macvlan{LinkAttrs: attrs, Mode: netlink.MACVLAN_MODE_BRIDGE}
}
