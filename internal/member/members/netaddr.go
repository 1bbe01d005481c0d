package members

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

// source returns the address from which this machine sends to another, "" if it does not
// say: there is no way, or addr is a name, which is not looked up for that. Nothing is sent.
func source(addr string) string {
	if a, err := netip.ParseAddrPort(addr); err != nil || a.Addr().IsLoopback() {
		return ""
	}
	return routeSource(addr)
}

// routeSource is source for any address or name. It never returns a floating address.
func routeSource(addr string) string {
	c, err := net.Dial("udp", addr)
	if err != nil {
		return ""
	}
	defer c.Close()
	from := c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	if isFloating(from) {
		return ""
	}
	return from.String()
}

// isFloating reports whether this machine has addr only as the holder of a floating address.
func isFloating(addr netip.Addr) bool {
	list, _ := ifaddr.List() // without netlink there are no floating addresses
	return slices.ContainsFunc(list, func(a ifaddr.Addr) bool { return a.Prefix.Addr() == addr && vip.Floats(a) })
}

// isLocal reports whether this machine has an address by which others could reach it.
func isLocal(addr string) bool {
	a, err := netip.ParseAddrPort(addr)
	if err != nil || a.Addr().IsLoopback() || isFloating(a.Addr()) {
		return false
	}
	as, err := net.InterfaceAddrs()
	return err == nil && slices.ContainsFunc(as, func(i net.Addr) bool {
		p, err := netip.ParsePrefix(i.String())
		return err == nil && p.Addr() == a.Addr().WithZone("")
	})
}

// relocated returns where a node is reached that was at addr, if it is to find that out:
// at the address from which its machine sends to one of the others. Where there is no way
// to any, it stays for as long as the machine has its address.
func relocated(addr string, others []string) string {
	_, port, _ := net.SplitHostPort(addr)
	now := ""
	for _, o := range others {
		switch from := source(o); {
		case from == "":
		case net.JoinHostPort(from, port) == addr:
			return addr
		case now == "":
			now = from
		}
	}
	if now == "" {
		if found, err := Complete("", ""); err == nil && !isLocal(addr) && isLocal(found) && (!isIPv6(found) || isIPv6(addr)) {
			now, _, _ = net.SplitHostPort(found)
		}
	}
	if now == "" {
		return addr
	}
	return net.JoinHostPort(now, port)
}

// isIPv6 keeps a node of an IPv4 cluster from moving to IPv6 while it waits for DHCP.
func isIPv6(addr string) bool { return strings.HasPrefix(addr, "[") }

// WithSeed puts addr at the front of a bounded list of seed addresses.
func WithSeed(seeds []string, addr string) []string {
	seeds = append([]string{addr}, slices.DeleteFunc(slices.Clone(seeds), func(d string) bool { return d == addr })...)
	return seeds[:min(len(seeds), maxSeeds)]
}

// DefaultPort is where nodes listen for each other.
const DefaultPort = 7400

// AddrAuto as a node's address makes the node detect its machine's address and follow it.
const AddrAuto = "auto"

// WouldDetect reports whether a node would detect the address that d records, if nobody gave it one.
func WouldDetect(d datadir.Info) bool {
	first, err := Complete("", "")
	return err == nil && first == d.Addr || slices.ContainsFunc(slices.Collect(maps.Values(d.Peers)), func(to string) bool {
		return net.JoinHostPort(source(to), strconv.Itoa(DefaultPort)) == d.Addr
	})
}

// Configure updates the addresses in d from the command line: given is this node's address and peer another
// node's. Either may be empty.
func Configure(d *datadir.Info, given, peer string) error {
	others := slices.Sorted(maps.Values(d.Peers))
	switch {
	case given == AddrAuto:
		d.AddrFound = true
	case given != "":
		addr, err := Complete(given, "")
		if err != nil {
			return err
		}
		d.Addr, d.AddrFound = addr, false
	}
	if d.AddrFound {
		d.Addr = relocated(d.Addr, others)
	}
	if peer != "" {
		seed, err := Complete(peer, "")
		if err != nil {
			return err
		}
		d.Seeds = WithSeed(d.Seeds, seed)
	}
	return nil
}

// Complete validates addr and adds the default port. If addr is empty, it returns this machine's address on the
// route to the address to.
func Complete(addr, to string) (string, error) {
	if addr != "" {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			host, port = addr, strconv.Itoa(DefaultPort)
		}
		if n, err := strconv.Atoi(port); host == "" || err != nil || n <= 0 || n > 65535 {
			return "", errs.E(errs.Invalid, "address", addr, "expected host:port")
		}
		return net.JoinHostPort(host, port), nil
	}
	port := strconv.Itoa(DefaultPort)
	if to != "" { // by the way to the other node; nothing is sent
		if host := routeSource(to); host != "" {
			return net.JoinHostPort(host, port), nil
		}
	}
	list, err := ifaddr.List()
	if err != nil {
		return "", err
	}
	for _, a := range list {
		if a.Prefix.Addr().IsGlobalUnicast() && !vip.Floats(a) {
			return net.JoinHostPort(a.Prefix.Addr().String(), port), nil
		}
	}
	return net.JoinHostPort(cmp.Or(stableIPv6(), "127.0.0.1"), port), nil
}

// stableIPv6 returns an IPv6 address of this machine that does not rotate, or "".
func stableIPv6() string {
	list, _ := netlink.AddrList(nil, netlink.FAMILY_V6) // IPv6 may be disabled
	for _, a := range list {
		if a.IP.IsGlobalUnicast() && a.Flags&(unix.IFA_F_TEMPORARY|unix.IFA_F_DEPRECATED|unix.IFA_F_DADFAILED) == 0 {
			return a.IP.String()
		}
	}
	return ""
}

// ListenAddr returns the address to listen on for an advertised one: its port on all interfaces.
func ListenAddr(addr string) string {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return ":" + port
}
