package jobnet

import (
	"cmp"
	"encoding/hex"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/netns"
)

// The names of links. On the node, the job's address in hexadecimal follows a prefix.
const (
	mainLink = "eth0"  // in the job
	nodeLink = "node0" // in a LAN job, to its own node

	privatePrefix  = "unump"
	lanPrefix      = "unuml"
	internalPrefix = "unumi" // in the job
)

// The ends of every veth pair have these addresses and use no ARP.
var (
	nodeMAC = net.HardwareAddr{0x02, 'u', 'n', 'u', 'm', 1}
	jobMAC  = net.HardwareAddr{0x02, 'u', 'n', 'u', 'm', 2}
)

func linkName(prefix string, addr netip.Addr) string {
	return prefix + hex.EncodeToString(addr.AsSlice())
}

func ipNet(addr netip.Addr, bits int) *net.IPNet {
	return &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(bits, addr.BitLen())}
}

// sysctl reads a setting of the thread's namespace; "" if there is none.
func sysctl(name string) string {
	b, _ := os.ReadFile("/proc/sys/net/" + name)
	return strings.TrimSpace(string(b))
}

func setSysctl(name, value string) error {
	return os.WriteFile("/proc/sys/net/"+name, []byte(value), 0)
}

// except returns err unless it is one of those given.
func except(err error, harmless ...error) error {
	for _, h := range harmless {
		if errors.Is(err, h) {
			return nil
		}
	}
	return err
}

func disableIPv6(link string) error {
	return except(setSysctl("ipv6/conf/"+link+"/disable_ipv6", "1"), fs.ErrNotExist)
}

func raise(name string) (netlink.Link, error) {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	return link, errs.Wrap(err, "raise link", name)
}

// carrierWait bounds awaitCarrier. The kernel postpones a link's events by up to a second.
const carrierWait = 2 * time.Second

// awaitCarrier waits until the kernel has activated a link whose peer was just raised. The kernel does that in the
// background, and until then drops what the link sends, such as the answer to a job's first DNS query.
func awaitCarrier(name string) {
	for began := time.Now(); time.Since(began) < carrierWait; time.Sleep(time.Millisecond) {
		if link, err := netlink.LinkByName(name); err != nil || link.Attrs().OperState == netlink.OperUp {
			return
		}
	}
}

// prepareNamespace sets what all networks have in common. Only the loopback keeps IPv6.
func prepareNamespace(ns *netns.Namespace) error {
	const ping = "ipv4/ping_group_range"
	groups := sysctl(ping)
	return ns.Do(func() error {
		_, err := raise("lo")
		return cmp.Or(err, disableIPv6("default"), setSysctl(ping, groups),
			// These are inherited from the machine.
			setSysctl("ipv4/ip_forward", "0"), setSysctl("ipv4/conf/all/rp_filter", "0"), setSysctl("ipv4/conf/default/rp_filter", "0"))
	})
}

// addVeth creates a pair for the job with that address, and raises the node's end.
func addVeth(ns *netns.Namespace, prefix, inside string, addr netip.Addr) (netlink.Link, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.HardwareAddr = linkName(prefix, addr), nodeMAC
	veth := netlink.NewVeth(attrs)
	veth.PeerName, veth.PeerHardwareAddr, veth.PeerNamespace = inside, jobMAC, netlink.NsFd(ns.FD())
	if err := netlink.LinkAdd(veth); err != nil {
		return nil, errs.Wrap(err, "add a veth pair", "")
	}
	return veth, cmp.Or(disableIPv6(attrs.Name), netlink.LinkSetUp(veth), addNeighbour(veth, addr, jobMAC))
}

func addNeighbour(link netlink.Link, addr netip.Addr, mac net.HardwareAddr) error {
	err := netlink.NeighSet(&netlink.Neigh{LinkIndex: link.Attrs().Index, State: netlink.NUD_PERMANENT, IP: addr.AsSlice(), HardwareAddr: mac})
	return errs.Wrap(err, "add neighbour", addr.String())
}

// hostRoute returns the route to one address on a link.
func hostRoute(link netlink.Link, to netip.Addr) *netlink.Route {
	return &netlink.Route{LinkIndex: link.Attrs().Index, Dst: ipNet(to, 32), Scope: netlink.SCOPE_LINK}
}

// dumpTries bounds the attempts at a listing that concurrent changes interrupt.
const dumpTries = 10

func dump[T any](list func() ([]T, error)) (all []T, err error) {
	for range dumpTries {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

func routesOf(index int) ([]netlink.Route, error) {
	return dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{LinkIndex: index}, netlink.RT_FILTER_OIF)
	})
}
