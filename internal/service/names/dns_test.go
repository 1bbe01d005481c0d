package names

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// example is n1 in a cluster where n3 is dead, n4 is drained, n5 is a witness, n6 is a client, and n1 cannot open
// the port of db.
func example(addr string) *Publisher {
	var members []state.Member
	for i, host := range []string{"Alpha.example.org", "beta", "gamma", "bad\n1 name", "n1", "web"} {
		members = append(members, state.Member{ID: ids.Node(i + 1), Hostname: host, Addr: fmt.Sprintf("10.0.0.%d:7400", i+1), Role: state.RoleStore})
	}
	members[4].Role, members[5].Role = state.RoleWitness, state.RoleClient
	services := new(endpoints.Current)
	services.Set(endpoints.Service{Name: "web", Ports: []servicestate.Binding{{Port: 80}}}, endpoints.Service{Name: "db", Ports: []servicestate.Binding{{Port: 5432}}},
		endpoints.Service{Name: "shop", Ports: []servicestate.Binding{{Port: 81}}, Address: netip.MustParseAddr("10.0.0.50")},
		endpoints.Service{Name: "beta", Ports: []servicestate.Binding{{Port: 82}}}, endpoints.Service{Name: "vm", LAN: netip.MustParseAddr("10.0.0.60")})
	return New(Config{Self: 1, Services: services, Members: func() []state.Member { return members },
		Alive: func(n ids.Node) bool { return n != 3 }, Drained: func(n ids.Node) bool { return n == 4 },
		Blocked:        func() map[string][]string { return map[string][]string{"db": {"in use"}} },
		BlockedOnNodes: func(context.Context) map[ids.Node]map[string][]string { return nil },
		Log:            slog.New(slog.DiscardHandler), DNSAddr: addr})
}

func TestHostsLines(t *testing.T) {
	got := strings.NewReplacer("10.0.0.", "", ".unum", "").Replace(strings.Join(example("").build().hosts, ","))
	if want := "1 n1,2 n2,3 n3,4 n4,5 n5,1 alpha,2 beta,3 gamma,1 web,2 db,1 shop,60 vm"; got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

func TestDig(t *testing.T) {
	testenv.Program(t, "dig")
	addr := testenv.Address(t)
	squatter, err := net.ListenPacket("udp", addr)
	if err != nil {
		t.Fatal(err)
	}
	p, done := example(addr), make(chan error)
	go func() { done <- p.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	testenv.Await(t, "the port in use is reported", func() bool { return len(p.Problems()) > 0 })
	squatter.Close()
	testenv.Await(t, "the port is open", func() bool { return len(p.Problems()) == 0 })

	host, port, _ := net.SplitHostPort(addr)
	for query, want := range map[string]string{
		"+short web.unum":           "10.0.0.1,10.0.0.2",
		"+short +tcp WEB.Unum":      "10.0.0.1,10.0.0.2",
		"+short +noedns db.unum":    "10.0.0.2",
		"+short shop.unum":          "10.0.0.50",
		"+short alpha.unum":         "10.0.0.1",
		"+short _web._tcp.unum SRV": "0 1 80 n1.unum.,0 1 80 n2.unum.",
		"+short shop.unum SRV":      "0 1 81 shop.unum.",
		"+short n3.unum":            "",
		"web.unum AAAA":             "status: NOERROR",
		"_tcp.unum":                 "status: NOERROR",
		"x.web.unum":                "status: NXDOMAIN",
		"other.invalid":             "status: REFUSED",
	} {
		out, err := exec.Command("dig", append([]string{"-r", "@" + host, "-p", port}, strings.Fields(query)...)...).CombinedOutput()
		got := strings.Join(slices.Sorted(strings.SplitSeq(strings.TrimSpace(string(out)), "\n")), ",")
		if negative := strings.HasPrefix(want, "status") && strings.Contains(got, want) && strings.Contains(got, "ANSWER: 0"); err != nil || got != want && !negative {
			t.Errorf("dig %s: %v: got %s, want %s", query, err, out, want)
		}
	}
}

func TestLongAnswerNeedsTCP(t *testing.T) {
	z := &zone{entries: map[string]entry{"web": {targets: slices.Repeat([]target{{"n1", netip.MustParseAddr("10.0.0.1")}}, 100)}}}
	query := new(dns.Msg).SetQuestion("web.unum.", dns.TypeA)
	if udp, tcp := z.reply(query, true), z.reply(query, false); !udp.Truncated || udp.Len() > dns.MinMsgSize || len(tcp.Answer) != 100 {
		t.Errorf("%d bytes over UDP, %d records over TCP", udp.Len(), len(tcp.Answer))
	}
}

func FuzzQuery(f *testing.F) {
	seed, _ := new(dns.Msg).SetQuestion("_web._tcp.unum.", dns.TypeSRV).SetEdns0(4096, true).Pack()
	f.Add(seed)
	z := example("").build()
	f.Fuzz(func(t *testing.T, b []byte) {
		if query := new(dns.Msg); query.Unpack(b) == nil {
			if m := z.reply(query, true); m.RecursionAvailable || m.Len() > maxDatagram {
				t.Error(m)
			}
		}
	})
}
