package jobnet

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

var (
	// ServiceSubnet has the addresses of applications' services, which exist only inside their replicas. It is the far
	// end of Docker's default bridge: sites avoid it, and images trust it.
	ServiceSubnet = netip.MustParsePrefix("172.17.192.0/18")
	// resolverAddr is where members find their name server. Images have Docker's address in their configuration.
	resolverAddr = netip.MustParseAddr("127.0.0.11")
)

// HostGateway stands for the node in an extra host.
const HostGateway = "host-gateway"

// maxSettings bounds each list in a member's settings.
const maxSettings = 64

// ServiceAddress returns a free address. It depends on the name, so a service that is created again usually gets the same.
func ServiceAddress(name string, taken map[string]bool) string {
	first, size := binary.BigEndian.Uint32(ServiceSubnet.Addr().AsSlice())+1, uint32(1)<<(32-ServiceSubnet.Bits())-2
	for i := crc32.ChecksumIEEE([]byte(name)); ; i++ { // a cluster has fewer services than addresses
		if a := addr4(first + i%size).String(); !taken[a] {
			return a
		}
	}
}

func addr4(n uint32) netip.Addr {
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, n)))
}

var confWord = regexp.MustCompile(`^[A-Za-z0-9_.:*-]+$`)

// CheckMember refuses invalid settings.
func CheckMember(m *jobstate.Member) error {
	host := func(s string) bool {
		name, to, _ := strings.Cut(s, "=")
		return confWord.MatchString(name) && (to == HostGateway || parseAddr(to).IsValid() && confWord.MatchString(to))
	}
	subnet := func(s string) bool {
		p, err := jobstate.ParseSubnet(s)
		return err == nil && !p.Overlaps(ServiceSubnet)
	}
	for _, list := range []struct {
		values     []string
		valid      func(string) bool
		what, want string
	}{
		{m.DNS, func(s string) bool { return parseAddr(s).IsValid() }, "name server", "an IP address"},
		{m.Search, confWord.MatchString, "search domain", "a domain name"},
		{m.Options, confWord.MatchString, "resolver option", "an option of resolv.conf, such as ndots:2"},
		{m.ExtraHosts, host, "extra host", "NAME=ADDRESS or NAME=" + HostGateway},
		{m.Subnets, subnet, "subnet", "an IPv4 subnet of /8 to /29 outside " + ServiceSubnet.String()},
		{m.Static, func(s string) bool { return inAny(subnetsOf(m)[1:], parseAddr(s)) }, "static address", "an IPv4 address in its network's subnet"},
	} {
		if len(list.values) > maxSettings {
			return errs.E(errs.Invalid, "", "", "%s: %d values, but the limit is %d", list.what, len(list.values), maxSettings)
		}
		for _, v := range list.values {
			if !list.valid(v) {
				return errs.E(errs.Invalid, "", "", "invalid %s %.100q: want %s", list.what, v, list.want)
			}
		}
	}
	return nil
}

// parseAddr returns zero for an invalid address.
func parseAddr(text string) netip.Addr {
	a, _ := netip.ParseAddr(text)
	return a
}

// subnetsOf returns where a member's peers are, beginning with ServiceSubnet.
func subnetsOf(m *jobstate.Member) []netip.Prefix {
	all := []netip.Prefix{ServiceSubnet}
	for _, text := range m.Subnets {
		if p, err := netip.ParsePrefix(text); err == nil {
			all = append(all, p)
		}
	}
	return all
}

func inAny(subnets []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(a) })
}

// ResolvConf returns a member's /etc/resolv.conf.
func ResolvConf(m *jobstate.Member) string {
	search := m.Search
	if len(search) == 0 {
		node, _ := os.ReadFile("/etc/resolv.conf") // without it there is nothing to inherit
		for line := range strings.Lines(string(node)) {
			if f := strings.Fields(line); len(f) > 0 && (f[0] == "search" || f[0] == "domain") {
				search = f[1:]
			}
		}
	}
	text := fmt.Sprintln("nameserver", resolverAddr)
	if len(search) > 0 && search[0] != "." {
		text += fmt.Sprintln("search", strings.Join(search, " "))
	}
	options := m.Options
	if !slices.ContainsFunc(options, func(o string) bool { return strings.HasPrefix(o, "ndots:") }) {
		options = append(slices.Clip(options), "ndots:0") // else db.example.org would hide the peer db
	}
	return text + fmt.Sprintln("options", strings.Join(options, " "))
}

// HostsFile returns a member's /etc/hosts. It has none of the node's lines, which could hide a peer.
func HostsFile(m *jobstate.Member, hostname string) string {
	text := "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"
	for _, extra := range m.ExtraHosts {
		name, to, _ := strings.Cut(extra, "=")
		addr := parseAddr(to)
		if to == HostGateway {
			addr = NodeAddress()
		}
		if addr.IsValid() {
			text += fmt.Sprintf("%v\t%s\n", addr, name)
		}
	}
	if short, _, qualified := strings.Cut(hostname, "."); qualified {
		hostname += " " + short
	}
	return text + m.Address + "\t" + hostname + "\n"
}

// NodeAddress returns an address at which private networks reach this node, or zero if it lacks IPv4.
func NodeAddress() netip.Addr {
	own, _ := ifaddr.List() // without netlink there are no private networks
	for _, a := range own { // a floating address follows its interface's own
		if a.Prefix.Addr().IsGlobalUnicast() {
			return a.Prefix.Addr()
		}
	}
	return netip.Addr{}
}
