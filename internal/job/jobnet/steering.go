package jobnet

import (
	"cmp"
	"encoding/binary"
	"io/fs"
	"net"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// The marks of packets inside a private network. They only steer: a job that changes them gains no access.
const (
	markClient = 0x7400 // between the job and a socket of the daemon that has a client's address
	markToPeer = 0x7401 // a SYN or datagram for a peer
	markDaemon = 0x7402 // sent by the daemon in a peer's name, or a SYN that it has admitted
)

// loopbackIndex is the index of lo in every namespace.
const loopbackIndex = 1

func markValue(mark uint32) []byte { return binary.NativeEndian.AppendUint32(nil, mark) }

func marked(mark uint32) clause { return meta(expr.MetaKeyMARK, markValue(mark)...) }

func setMark(mark uint32) clause {
	return clause{&expr.Immediate{Register: 1, Data: markValue(mark)}, &expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1}}
}

func destination(p netip.Prefix) clause {
	return masked(&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: ipDestination, Len: net.IPv4len},
		net.CIDRMask(p.Bits(), 32), expr.CmpOpEq, p.Addr().AsSlice())
}

func flags(mask, value byte) clause {
	return append(meta(expr.MetaKeyL4PROTO, unix.IPPROTO_TCP),
		masked(&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: tcpFlags, Len: 1}, []byte{mask}, expr.CmpOpEq, []byte{value})...)
}

func localRoute(to netip.Prefix, table int) *netlink.Route {
	return &netlink.Route{LinkIndex: loopbackIndex, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST, Table: table, Dst: ipNet(to.Addr(), to.Bits())}
}

// steer keeps the traffic between a private network's job and the daemon inside the namespace, in which it must be
// called. It can be repeated.
func (n *Network) steer() error {
	keepLocal := func(family int, all netip.Addr) error {
		rule := lookupRule()
		// A VPN client in the job adds rules that would send the replies into its tunnel. Those without a priority go
		// before every rule whose priority is above 0.
		rule.Family, rule.Mark, rule.Priority = family, markClient, 0
		return except(cmp.Or(netlink.RouteReplace(localRoute(netip.PrefixFrom(all, 0), routeTable)), netlink.RuleAdd(rule)), fs.ErrExist)
	}
	// TCP sockets inherit the mark of their SYN, so only UDP needs connection tracking.
	err := cmp.Or(keepLocal(unix.AF_INET, netip.IPv4Unspecified()), setSysctl("ipv4/tcp_fwmark_accept", "1"), setSysctl("ipv4/fwmark_reflect", "1"))
	n.ipv6 = cmp.Or(keepLocal(unix.AF_INET6, netip.IPv6Unspecified()), setSysctl("ipv6/fwmark_reflect", "1")) == nil
	return errs.Wrap(cmp.Or(err, n.installSteering()), "install the rules inside a private network", "")
}

func (n *Network) installSteering() error {
	c, table := new(nftables.Conn), &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "unum-steering"}
	c.AddTable(table)
	chain := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority) *nftables.Chain {
		added := c.AddChain(&nftables.Chain{Table: table, Name: name, Type: kind, Hooknum: hook, Priority: priority})
		c.FlushChain(added)
		return added
	}
	tcp, udp, syn := meta(expr.MetaKeyL4PROTO, unix.IPPROTO_TCP), meta(expr.MetaKeyL4PROTO, unix.IPPROTO_UDP), flags(flagSYN|flagACK, flagSYN)
	raw := chain("untracked", nftables.ChainTypeFilter, nftables.ChainHookOutput, nftables.ChainPriorityRaw)
	addRule(c, raw, tcp, marked(markClient), clause{&expr.Notrack{}}, accept)
	out := chain("marks", nftables.ChainTypeRoute, nftables.ChainHookOutput, nftables.ChainPriorityMangle)
	addRule(c, out, tcp, marked(markClient), accept)
	addRule(c, out, marked(markClient), clause{&expr.Ct{Key: expr.CtKeyMARK, SourceRegister: true, Register: 1}}, accept)
	addRule(c, out, clause{&expr.Ct{Key: expr.CtKeyMARK, Register: 1}, &expr.Cmp{Register: 1, Data: markValue(markClient)}}, setMark(markClient), accept)
	if n.spec.Member == nil {
		return c.Flush()
	}

	addRule(c, out, marked(markDaemon), accept)
	for _, own := range n.serverAddrs() {
		addRule(c, out, destination(netip.PrefixFrom(own, 32)), accept)
	}
	for _, subnet := range subnetsOf(n.spec.Member) {
		addRule(c, raw, tcp, destination(subnet), clause{&expr.Notrack{}})
		addRule(c, out, syn, destination(subnet), setMark(markToPeer))
		addRule(c, out, udp, destination(subnet), setMark(markToPeer))
	}
	toDaemon := clause{&expr.Immediate{Register: 1, Data: resolverAddr.AsSlice()}, &expr.Immediate{Register: 2, Data: be16(peersPort)},
		&expr.TProxy{Family: unix.NFPROTO_IPV4, TableFamily: unix.NFPROTO_IPV4, RegAddr: 1, RegPort: 2}}
	in := chain("peers", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityMangle)
	// The node has this rule too, but a reload of its firewall removes that for a moment.
	addRule(c, in, meta(expr.MetaKeyIIFNAME, []byte(mainLink)...), connection(expr.CtStateBitNEW), drop)
	// Without a daemon, the job's own servers would otherwise answer for its peers.
	addRule(c, in, marked(markToPeer), udp, toDaemon, accept)
	addRule(c, in, marked(markToPeer), drop)
	addRule(c, in, marked(markDaemon), syn, toDaemon, accept)
	addRule(c, in, marked(markDaemon), syn, drop)

	// Only the first translation of a connection counts, so this chain precedes the container's own.
	n.translateSources(c, chain("sources", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityRef(*nftables.ChainPriorityNATSource-1)))
	return c.Flush()
}

// translateSources gives a member's connections to the outside the only source that the node routes back. The routes
// and the masquerading that a container adds would choose the service's address, which is the link's first.
//
// A socket that is bound to a tunnel's address is left alone: it must not get through when the tunnel's routes are gone.
func (n *Network) translateSources(c *nftables.Conn, chain *nftables.Chain) {
	leaves := meta(expr.MetaKeyOIFNAME, []byte(mainLink+"\x00")...)
	forwarded := clause{&expr.Meta{Key: expr.MetaKeyIIF, Register: 1}, &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)}}
	translate := clause{&expr.Immediate{Register: 1, Data: n.addr.AsSlice()}, &expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1}}
	addRule(c, chain, leaves, forwarded, translate)
	for _, own := range n.serverAddrs() { // with n.addr, which a container's masquerading would replace
		addRule(c, chain, leaves, header(expr.PayloadBaseNetworkHeader, ipSource, expr.CmpOpEq, own.AsSlice()), translate)
	}
}
