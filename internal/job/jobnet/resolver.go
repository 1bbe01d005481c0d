package jobnet

import (
	"context"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/miekg/dns"

	"github.com/unum-os/unum/internal/base/ids"
)

// Names answers a member's query for a name of its peers or of the cluster, and returns nil for any other.
type Names func(ctx context.Context, job ids.Job, query *dns.Msg, udp bool) *dns.Msg

// serverWait is how long a name server gets before the next one is asked as well.
const serverWait = time.Second

// resolve answers a member's query, or returns nil if it is malformed.
func (n *Network) resolve(ctx context.Context, packed []byte, udp bool) []byte {
	query := new(dns.Msg)
	if query.Unpack(packed) != nil || query.Response {
		return nil
	}
	m := n.host.names(ctx, n.job, query, udp)
	if m == nil {
		if answer := n.forward(ctx, packed, udp); answer != nil {
			return answer
		}
		m = new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)
	}
	m.RecursionAvailable = true // else resolvers take an empty answer for a referral
	answer, _ := m.Pack()
	return answer
}

// upstreams returns a member's name servers, and the network from which to ask them. Those that its user chose are
// asked from its own, so that the daemon reaches nothing that the job could not.
func (n *Network) upstreams() (servers []netip.Addr, from *Network) {
	m := n.spec.Member
	for _, s := range m.DNS {
		if a := parseAddr(s); a != resolverAddr {
			servers = append(servers, a)
		}
	}
	if len(servers) > 0 || m.Internal {
		return servers, n
	}
	conf, _ := os.ReadFile(n.host.cfg.ResolvConf) // without it the node resolves no names either
	return nameServers(string(conf)), nil
}

// forward returns the first useful answer of a member's name servers, or nil.
func (n *Network) forward(ctx context.Context, query []byte, udp bool) []byte {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	servers, from := n.upstreams()
	answers := make(chan []byte, len(servers))
	for asking := 0; asking+len(servers) > 0; {
		if len(servers) > 0 {
			go func(server netip.Addr) { answers <- from.ask(ctx, server, query, udp) }(servers[0])
			servers, asking = servers[1:], asking+1
		}
		select {
		case answer := <-answers:
			if asking--; answer != nil {
				return answer
			}
		case <-time.After(serverWait):
		}
	}
	return nil
}

func (n *Network) ask(ctx context.Context, server netip.Addr, query []byte, udp bool) []byte {
	c, err := n.dialDNS(ctx, server, udp)
	if err != nil {
		return nil
	}
	conn := &dns.Conn{Conn: c, UDPSize: maxDatagram}
	if _, err := conn.Write(query); err != nil {
		return nil
	}
	var h dns.Header
	answer, err := conn.ReadMsgHeader(&h)
	if code := h.Bits & 0x0f; err != nil || code == dns.RcodeServerFailure || code == dns.RcodeRefused {
		return nil
	}
	return answer
}

// resolveStream answers the queries on a member's TCP connection.
func (n *Network) resolveStream(ctx context.Context, c net.Conn) {
	for conn := (&dns.Conn{Conn: c}); ; {
		query, err := conn.ReadMsgHeader(nil)
		if err != nil {
			return
		}
		answer := n.resolve(ctx, query, false)
		if answer == nil {
			return
		}
		conn.Write(answer) // a failure also ends the next read
	}
}
