package jobnet

import (
	"cmp"
	"io/fs"
	"net"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

// Replies reach a private network only if the interface on which they arrive forwards. Each interface on which we
// turn that on gets a guard first: a routing rule that discards whatever is neither for the node nor for a job. Guards
// survive a reload of the firewall, and tell the next daemon which interfaces to reset.
const (
	routeTable     = 7400 // the routing table with the private addresses
	lookupPriority = 2740 // of the rule that consults it: after those for local addresses and VRFs, before those of VPNs
	guardPriority  = 2741 // of the guards
)

func lookupRule() *netlink.Rule {
	r := netlink.NewRule()
	r.Family, r.Priority, r.Table = unix.AF_INET, lookupPriority, routeTable
	r.Protocol = unix.RTPROT_KERNEL // systemd-networkd deletes other rules that it does not know
	return r
}

func guardRule(link string) *netlink.Rule {
	r := lookupRule()
	r.Priority, r.Table, r.IifName, r.Type = guardPriority, 0, link, unix.FR_ACT_BLACKHOLE
	return r
}

// policy is what matters of the node's routing rules.
type policy struct {
	lookup     bool
	localFirst bool // guards do not affect the node's own traffic
	guarded    []string
}

func readPolicy() (p policy, err error) {
	rules, err := dump(func() ([]netlink.Rule, error) { return netlink.RuleList(netlink.FAMILY_V4) })
	for _, r := range rules {
		switch {
		case r.Priority == lookupPriority && r.Table == routeTable:
			p.lookup = true
		case r.Priority == guardPriority && r.IifName != "" && r.Protocol == unix.RTPROT_KERNEL:
			p.guarded = append(p.guarded, r.IifName)
		case r.Priority < lookupPriority && r.Table == unix.RT_TABLE_LOCAL:
			p.localFirst = true
		}
	}
	return p, errs.Wrap(err, "list routing rules", "")
}

// hasRouting reports whether an earlier daemon has left rules or private networks.
func hasRouting() bool {
	p, _ := readPolicy() // without policy routing there are none
	links, _ := net.Interfaces()
	return p.lookup || slices.ContainsFunc(links, isPrivate)
}

func isPrivate(link net.Interface) bool { return strings.HasPrefix(link.Name, privatePrefix) }

func forwarding(link string) string { return "ipv4/conf/" + link + "/forwarding" }

// syncRouting completes the node's rules if it has private networks, and removes them otherwise. It reports
// whether any may be left. The lookup rule comes first and goes last, so it marks an interrupted change.
func syncRouting() (left bool, err error) {
	links, err := net.Interfaces()
	if err != nil {
		return true, err
	}
	p, err := readPolicy()
	if err != nil {
		return true, err
	}
	needed, router := slices.ContainsFunc(links, isPrivate), sysctl(forwarding("all")) == "1"
	for _, name := range p.guarded {
		if needed && !router && sysctl(forwarding(name)) != "" {
			continue
		}
		if !router { // otherwise an administrator or Docker has turned forwarding on since
			err = except(setSysctl(forwarding(name), "0"), fs.ErrNotExist)
		}
		if err == nil {
			err = except(netlink.RuleDel(guardRule(name)), fs.ErrNotExist)
		}
		if err != nil {
			return true, errs.Wrap(err, "restore the forwarding of", name)
		}
	}
	if needed {
		return true, addRouting(p, links, router)
	}
	if err = removeFirewall(); err == nil {
		err = except(netlink.RuleDel(lookupRule()), fs.ErrNotExist)
	}
	return err != nil, errs.Wrap(err, "remove the rules for private networks", "")
}

func addRouting(p policy, links []net.Interface, router bool) error {
	if !p.lookup {
		if err := except(netlink.RuleAdd(lookupRule()), fs.ErrExist); err != nil {
			return errs.Wrap(err, "add a routing rule", "")
		}
	}
	addrs, err := ifaddr.List()
	if err := cmp.Or(err, ensureFirewall()); err != nil {
		return err
	}
	for _, link := range links {
		uplink := strings.HasPrefix(link.Name, lanPrefix) || slices.ContainsFunc(addrs, func(a ifaddr.Addr) bool { return a.Index == link.Index })
		switch {
		case link.Flags&net.FlagLoopback != 0, sysctl(forwarding(link.Name)) != "0":
			continue
		case isPrivate(link):
		case !uplink, router: // a router's administrator has excluded it
			continue
		case !p.localFirst:
			return errs.E(errs.NotSupported, "", "", "the routing rule for local addresses comes after priority %d; set net.ipv4.ip_forward=1", lookupPriority)
		default:
			err = except(netlink.RuleAdd(guardRule(link.Name)), fs.ErrExist)
		}
		if err == nil {
			err = except(setSysctl(forwarding(link.Name), "1"), fs.ErrNotExist)
		}
		if err != nil {
			return errs.Wrap(err, "turn on forwarding for", link.Name)
		}
	}
	return nil
}
