package names

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
)

// Resolve implements jobnet.Names.
func (p *Publisher) Resolve(ctx context.Context, job ids.Job, query *dns.Msg, udp bool) *dns.Msg {
	asker, known := p.cfg.Services.Member(ctx, job)
	foreign := false
	m := reply(query, udp, func(m *dns.Msg, q dns.Question) {
		switch z := p.zone.Load(); {
		case !known || z == nil: // another server must not answer for a peer
			m.Rcode = dns.RcodeServerFailure
		case answerPeer(m, q, p.cfg.Services.Table(), asker):
			m.Authoritative = true
		case dns.IsSubDomain(domain+".", q.Name):
			(&zone{entries: z.local}).answer(m, q)
		default:
			foreign = true
		}
	})
	if foreign {
		return nil
	}
	return m
}

// answerPeer reports whether the question is about the asker's networks. Their names are NAME and NAME.NETWORK.
func answerPeer(m *dns.Msg, q dns.Question, table *endpoints.Table, asker endpoints.Member) bool {
	name := strings.TrimSuffix(strings.ToLower(q.Name), ".")
	if addr := reversed(name); addr.IsValid() {
		switch s := table.PeerAt(asker, addr); {
		case s == nil && !jobnet.ServiceSubnet.Contains(addr):
			return false
		case s == nil:
			m.Rcode = dns.RcodeNameError
		case q.Qtype == dns.TypePTR:
			m.Answer = []dns.RR{&dns.PTR{Hdr: header(q.Name, dns.TypePTR), Ptr: s.Name + "."}}
		}
		return true
	}
	var addrs []netip.Addr
	var network string
	for p := range table.Peers(asker) {
		if len(addrs) > 0 && p.In.Name != network { // the first network that has the name decides
			break
		}
		short := strings.TrimSuffix(name, "."+strings.ToLower(p.In.Name))
		if short == p.Name || slices.Contains(p.In.Aliases, name) || slices.Contains(p.In.Aliases, short) {
			addrs, network = append(addrs, p.Member.Addr), p.In.Name
		}
	}
	if q.Qtype == dns.TypeA || q.Qtype == dns.TypeANY {
		for _, addr := range addrs {
			m.Answer = append(m.Answer, target{addr: addr}.record(q.Name))
		}
	}
	return len(addrs) > 0
}

// reversed returns the address of a name in in-addr.arpa, or zero.
func reversed(name string) (addr netip.Addr) {
	if digits, ok := strings.CutSuffix(name, ".in-addr.arpa"); ok {
		parts := strings.Split(digits, ".")
		slices.Reverse(parts)
		addr, _ = netip.ParseAddr(strings.Join(parts, "."))
	}
	return addr
}
