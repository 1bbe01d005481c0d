package names

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"strings"

	"github.com/miekg/dns"
	"golang.org/x/net/netutil"

	"github.com/unum-os/unum/internal/base/clock"
)

const (
	// ttl is how many seconds resolvers may keep an answer, also a negative one.
	ttl = 5
	// maxDatagram bounds the bytes of a UDP message, so that it is not fragmented.
	maxDatagram = 1232
	// maxDNSConnections bounds the TCP connections. The server closes idle ones within seconds.
	maxDNSConnections = 128
)

const servingDNS = "serve DNS"

func (p *Publisher) keepServing(ctx context.Context) {
	for ; ctx.Err() == nil; clock.Sleep(ctx, refreshEvery) {
		p.report(servingDNS, p.serve(ctx))
	}
}

// serve answers over UDP and TCP until ctx ends or either fails.
func (p *Publisher) serve(ctx context.Context) error {
	at := p.cfg.DNSAddr
	udp, err := p.cfg.Sockets.ListenPacket("names "+at, func() (net.PacketConn, error) { return net.ListenPacket("udp", at) })
	if err != nil {
		return err
	}
	defer udp.Close()
	tcp, err := p.cfg.Sockets.Listen("names "+at, func() (net.Listener, error) { return net.Listen("tcp", at) })
	if err != nil {
		return err
	}
	defer tcp.Close()
	p.report(servingDNS, nil)
	servers := []*dns.Server{{PacketConn: udp, UDPSize: maxDatagram}, {Listener: netutil.LimitListener(tcp, maxDNSConnections)}}
	failed := make(chan error, len(servers))
	for _, s := range servers {
		started := make(chan struct{})
		s.NotifyStartedFunc = func() { close(started) }
		s.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			w.WriteMsg(p.zone.Load().reply(query, s.PacketConn != nil))
		})
		go func() { failed <- s.ActivateAndServe() }()
		select {
		case <-started:
			defer s.ShutdownContext(ctx)
		case err := <-failed:
			return err
		}
	}
	select {
	case err = <-failed:
	case <-ctx.Done():
	}
	return err
}

// reply answers a query with authority, or refuses it. It never asks another server.
func (z *zone) reply(query *dns.Msg, udp bool) *dns.Msg { return reply(query, udp, z.answer) }

func reply(query *dns.Msg, udp bool, answer func(*dns.Msg, dns.Question)) *dns.Msg {
	m, edns := new(dns.Msg).SetReply(query), query.IsEdns0()
	switch {
	case query.Opcode != dns.OpcodeQuery:
		m.Rcode = dns.RcodeNotImplemented
	case len(query.Question) != 1:
		m.Rcode = dns.RcodeFormatError
	case edns != nil && edns.Version() != 0:
		m.Rcode = dns.RcodeBadVers
	default:
		answer(m, query.Question[0])
	}
	size := dns.MinMsgSize
	if edns != nil {
		m.SetEdns0(maxDatagram, false)
		size = min(int(edns.UDPSize()), maxDatagram)
	}
	if !udp {
		size = dns.MaxMsgSize
	}
	m.Truncate(size)
	return m
}

func (z *zone) answer(m *dns.Msg, q dns.Question) {
	labels := dns.SplitDomainName(strings.ToLower(q.Name))
	if len(labels) == 0 || labels[len(labels)-1] != domain || q.Qclass != dns.ClassINET || q.Qtype == dns.TypeAXFR || q.Qtype == dns.TypeIXFR {
		m.Rcode = dns.RcodeRefused
		return
	}
	m.Authoritative = true
	soa := &dns.SOA{Hdr: header(domain+".", dns.TypeSOA), Ns: domain + ".", Mbox: "nobody.invalid.", Serial: 1, Refresh: ttl, Retry: ttl, Expire: ttl, Minttl: ttl}
	e, exists := z.find(labels[:len(labels)-1])
	if !exists {
		m.Rcode = dns.RcodeNameError
	} else if len(labels) == 1 && q.Qtype == dns.TypeSOA {
		m.Answer = []dns.RR{soa}
	}
	for _, i := range rand.Perm(len(e.targets)) { // most clients take the first
		t := e.targets[i]
		if rr := t.record(q.Name); len(labels) == 2 && (q.Qtype == rr.Header().Rrtype || q.Qtype == dns.TypeANY) {
			m.Answer = append(m.Answer, rr)
		} else if q.Qtype == dns.TypeSRV && len(e.ports) > 0 {
			name := t.label + "." + domain + "."
			for order, port := range e.ports {
				m.Answer = append(m.Answer, &dns.SRV{Hdr: header(q.Name, dns.TypeSRV), Priority: uint16(order), Weight: 1, Port: port, Target: name})
			}
			m.Extra = append(m.Extra, t.record(name))
		}
	}
	if len(m.Answer) == 0 {
		m.Ns = []dns.RR{soa}
	}
}

// find looks up NAME or _NAME._tcp. The names above them exist too, as resolvers that ask label by label require.
func (z *zone) find(labels []string) (e entry, exists bool) {
	switch {
	case len(labels) == 0 || slices.Equal(labels, []string{"_tcp"}):
		return e, true
	case len(labels) == 1:
		e, exists = z.entries[labels[0]]
	case len(labels) == 2 && labels[1] == "_tcp" && strings.HasPrefix(labels[0], "_"):
		e = z.entries[labels[0][1:]]
		exists = len(e.ports) > 0
	}
	return e, exists
}

func (t target) record(name string) dns.RR {
	if t.addr.Is4() {
		return &dns.A{Hdr: header(name, dns.TypeA), A: t.addr.AsSlice()}
	}
	return &dns.AAAA{Hdr: header(name, dns.TypeAAAA), AAAA: t.addr.AsSlice()}
}

func header(name string, kind uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: ttl}
}
