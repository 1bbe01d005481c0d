package jobnet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

const ownAddr, peerAddr = "172.17.200.1", "172.17.200.2"

// mirror answers for every peer with the address that was asked for. Port 81 is closed.
type mirror struct{}

func (mirror) Connect(_ context.Context, _ ids.Job, to netip.AddrPort, accept func() *net.TCPConn) bool {
	if to.Port() == 81 {
		return true
	}
	if c := accept(); c != nil {
		fmt.Fprint(c, to)
		c.SetLinger(-1)
		c.Close()
	}
	return false
}

func (mirror) Send(_ context.Context, _ ids.Job, _, to netip.AddrPort, data []byte, reply func([]byte)) {
	reply(append([]byte(to.String()), data...))
}

func withAddress(query *dns.Msg, addr string) *dns.Msg {
	rr, _ := dns.NewRR(query.Question[0].Name + " A " + addr)
	return (&dns.Msg{Answer: []dns.RR{rr}}).SetReply(query)
}

func (r *rig) member(m jobstate.Member) (machine, *Network) {
	if r.peers == nil {
		r.Serve(mirror{}, func(_ context.Context, _ ids.Job, query *dns.Msg, _ bool) *dns.Msg {
			if query.Question[0].Name != "db." {
				return nil
			}
			return withAddress(query, peerAddr)
		}, nil)
	}
	m.Address = ownAddr
	return r.job(jobstate.Network{Mode: jobstate.PrivateNetwork, Member: &m})
}

func (m machine) listenUDP(addr string) (c net.PacketConn) {
	must(m.t, m.do(func() (err error) { c, err = net.ListenPacket("udp4", addr); return }))
	m.t.Cleanup(func() { c.Close() })
	return c
}

// serveUDP tells each client its address.
func (m machine) serveUDP(addr string) {
	c := m.listenUDP(addr)
	go func() {
		for buf := make([]byte, 1); ; {
			_, from, err := c.ReadFrom(buf)
			if err != nil {
				return
			}
			c.WriteTo([]byte(from.(*net.UDPAddr).IP.String()), from)
		}
	}()
}

func (m machine) connect(network, addr string) (c net.Conn) {
	must(m.t, m.do(func() (err error) { c, err = net.Dial(network, addr); return }))
	return c
}

func exchange(c net.Conn, text string) string {
	defer c.Close()
	c.SetDeadline(time.Now().Add(10 * time.Second))
	c.Write([]byte(text))
	buf := make([]byte, maxPacket)
	n, err := c.Read(buf)
	if err != nil {
		return err.Error()
	}
	return string(buf[:n])
}

func TestJobsSeeTheirClients(t *testing.T) {
	r := newRig(t)
	sees := func(n *Network, client string, call Call) netip.Addr {
		t.Helper()
		call.Client = parseAddr(client)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		c, err := n.DialFor(ctx, call)
		must(t, err)
		seen, err := netip.ParseAddr(exchange(c, ""))
		must(t, err)
		return seen
	}
	a, plain := r.job(private)
	b, member := r.member(jobstate.Member{})
	c, internal := r.member(jobstate.Member{Internal: true})
	for n, m := range map[*Network]machine{plain: a, member: b, internal: c} {
		m.serve(":80")
		m.serveUDP(":80")
		m.serve("127.0.0.1:81")
		for _, udp := range []bool{false, true} {
			shown := map[string]string{"192.0.2.2": "192.0.2.2", "127.0.0.1": "10.213.0.1", "::1": "10.213.0.1"}
			hidden := []string{"127.0.0.2", "127.0.0.3", "2001:db8::1", "2001:db8::2"}
			if n == internal && udp {
				shown, hidden = nil, append(hidden, "192.0.2.2")
			}
			if n != plain {
				hidden = append(hidden, peerAddr)
				if got := sees(n, peerAddr, Call{Port: 80, UDP: udp, Peer: true}); got.String() != peerAddr {
					t.Errorf("UDP %v: a peer is seen as %v", udp, got)
				}
			}
			for client, want := range shown {
				if got := sees(n, client, Call{Port: 80, UDP: udp}); got.String() != want {
					t.Errorf("UDP %v: %s is seen as %v", udp, client, got)
				}
			}
			used := map[netip.Addr]bool{}
			for _, client := range hidden {
				got := sees(n, client, Call{Port: 80, UDP: udp})
				if !standIns.Contains(got) || used[got] {
					t.Errorf("UDP %v: %s is seen as %v, after %v", udp, client, got, used)
				}
				used[got] = true
			}
		}
		if n == plain {
			if got := sees(n, "192.0.2.2", Call{Port: 81}); got != localhost {
				t.Errorf("a server on the loopback sees %v", got)
			}
		} else if _, err := n.DialFor(t.Context(), Call{Port: 81, Client: parseAddr(peerAddr), Peer: true}); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("a member's loopback: %v", err)
		}
	}
	a.reaches("192.0.2.2:2049", "192.0.2.1") // a client stays reachable

	if got := sees(plain, "10.0.2.7", Call{Port: 80, Guest: true}); !standIns.Contains(got) {
		t.Errorf("a guest sees %v", got)
	}
	for guest, want := range map[bool]netip.Addr{false: plain.addr, true: localhost} {
		if got := sees(plain, "", Call{Port: 80, Guest: guest}); got != want {
			t.Errorf("guest %v: a hidden client is seen as %v", guest, got)
		}
	}

	var l net.Listener
	must(t, a.do(func() (err error) { l, err = net.Listen("tcp6", ":86"); return }))
	defer l.Close()
	go tellAddresses(l)
	if got := sees(plain, "2001:db8::1", Call{Port: 86}); got.String() != "2001:db8::1" {
		t.Errorf("a server with IPv6 sees %v", got)
	}
}

func TestMemberReachesPeers(t *testing.T) {
	r := newRig(t)
	for _, internal := range []bool{false, true} {
		m, n := r.member(jobstate.Member{Internal: internal, Subnets: []string{"10.5.0.0/24"}, Static: []string{"10.5.0.2"}})
		m.serve(":80")
		m.serve(":81")
		m.serveUDP(":53")
		for range 2 {
			for _, peer := range []string{peerAddr, "10.5.0.3"} {
				m.reaches(peer+":80", peer+":80")
				if _, err := m.dial(peer+":81", 0, time.Minute); !errors.Is(err, syscall.ECONNREFUSED) {
					t.Errorf("a closed port: %v", err)
				}
				for _, text := range []string{"", strings.Repeat("x", 65000)} {
					if got := exchange(m.connect("udp", peer+":53"), text); got != peer+":53"+text {
						t.Errorf("a datagram of %d bytes: %.100s", len(text), got)
					}
				}
			}
			m.reaches(ownAddr+":80", ownAddr)
			m.reaches("10.5.0.2:80", "10.5.0.2")
			n.Close()
			m.misses(peerAddr+":80", 0)
			n = r.restart(m, n)
		}
		if internal {
			m.sh("ip route add default via 10.213.0.1")
			m.misses("192.0.2.1:2049", 0)
		} else {
			m.reaches("192.0.2.2:2049", "192.0.2.1")
			r.node.sh("nft flush ruleset")
			r.node.misses(n.spec.Address+":80", 0)
		}
	}
}

func TestMemberResolves(t *testing.T) {
	r := newRig(t)
	for addr, m := range map[string]machine{"127.0.0.53": r.node, "192.0.2.2": r.left} {
		itself := dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) { w.WriteMsg(withAddress(query, addr)) })
		go dns.ActivateAndServe(m.listen(addr+":53"), nil, itself)
		go dns.ActivateAndServe(nil, m.listenUDP(addr+":53"), itself)
	}
	must(t, os.WriteFile(r.cfg.ResolvConf, []byte("nameserver 127.0.0.52\nnameserver 127.0.0.53\n"), 0o644))
	for _, c := range []struct {
		jobstate.Member
		outside string
	}{
		{jobstate.Member{}, "127.0.0.53"}, {jobstate.Member{DNS: []string{"192.0.2.2"}}, "192.0.2.2"},
		{jobstate.Member{DNS: []string{"127.0.0.53"}}, "SERVFAIL"}, {jobstate.Member{Internal: true}, "SERVFAIL"},
	} {
		m, _ := r.member(c.Member)
		for _, network := range []string{"udp", "tcp"} {
			conn := &dns.Conn{Conn: m.connect(network, "127.0.0.11:53")}
			for name, want := range map[string]string{"db.": peerAddr, "example.test.": c.outside} {
				got, _, err := (&dns.Client{Timeout: time.Minute}).ExchangeWithConn(new(dns.Msg).SetQuestion(name, dns.TypeA), conn)
				if !strings.Contains(got.String(), want) {
					t.Errorf("%+v, %s over %s: %v, %v", c, name, network, got, err)
				}
			}
			conn.Close()
		}
	}
}

func TestSegmentsFitTheRoute(t *testing.T) {
	r := newRig(t)
	m, _ := r.job(private)
	r.node.sh("ip link set dev up0 mtu 1400")
	r.left.listen(":80")
	defer m.connect("tcp", "192.0.2.2:80").Close()
	if got := r.left.sh("ss -Htin sport = 80"); !strings.Contains(got, " mss:1348 ") {
		t.Errorf("the server's socket: %s", got)
	}
}

func TestMemberSettings(t *testing.T) {
	m := &jobstate.Member{Address: ownAddr, Search: []string{"a.test"}, Options: []string{"use-vc"}, ExtraHosts: []string{"nas=2001:db8::1"}}
	must(t, CheckMember(m))
	if got := ResolvConf(m); got != "nameserver 127.0.0.11\nsearch a.test\noptions use-vc ndots:0\n" {
		t.Error(got)
	}
	if got := HostsFile(m, "mail.a.test"); !strings.HasSuffix(got, "\n2001:db8::1\tnas\n"+ownAddr+"\tmail.a.test mail\n") {
		t.Error(got)
	}
	for _, bad := range []jobstate.Member{{DNS: []string{"ns.test"}}, {Search: []string{"a\nb"}}, {Options: []string{""}}, {ExtraHosts: []string{"nas"}},
		{Subnets: []string{"172.16.0.0/12"}}, {Subnets: []string{"127.0.0.0/8"}}, {Static: []string{peerAddr}}} {
		if CheckMember(&bad) == nil {
			t.Errorf("%+v is accepted", bad)
		}
	}
	first := ServiceAddress("db", nil)
	if next := ServiceAddress("db", map[string]bool{first: true}); next == first || !ServiceSubnet.Contains(parseAddr(next)) {
		t.Errorf("%s follows %s", next, first)
	}
}

func FuzzParseSYN(f *testing.F) {
	at := netip.AddrPortFrom(localhost, 80)
	f.Add(ends{at, at}.tcp([]byte{tcpLength: 0x50, tcpFlags: flagSYN, tcpHeader - 1: 0}))
	f.Fuzz(func(t *testing.T, packet []byte) {
		if e, syn := parseSYN(packet); syn != nil {
			if again, same := parseSYN(e.tcp(syn)); again != e || !bytes.Equal(refusal(same), refusal(syn)) {
				t.Errorf("%v, %x became %v, %x", e, syn, again, same)
			}
		}
	})
}
