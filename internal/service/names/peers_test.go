package names

import (
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestEachApplicationHasItsOwnNames(t *testing.T) {
	service := func(job ids.Job, owner uint32, app, key string) endpoints.Service {
		m := endpoints.Member{Owner: owner, Addr: netip.AddrFrom4([4]byte{172, 17, 200, byte(job)}),
			Networks: []servicestate.Attachment{{Name: app + "_default", Aliases: []string{key, "my_" + key + ".test"}}}}
		return endpoints.Service{Name: app + "-" + key, Owner: owner, Member: m, Members: map[ids.Job]endpoints.Member{job: m}}
	}
	var services endpoints.Current
	services.Set(service(1, 0, "shop", "web"), service(2, 0, "shop", "db"), service(3, 0, "blog", "db"), service(4, 7, "shop", "cache"))
	p := New(Config{Services: &services})
	p.zone.Store(newZone(1, []node{{id: 1, addr: netip.MustParseAddr("fd00::1"), ipv4: netip.MustParseAddr("10.0.0.1")}}, nil))
	for _, c := range []struct {
		job  ids.Job
		name string
		kind uint16
		want string
	}{
		{1, "DB", dns.TypeA, "172.17.200.2"}, {3, "db", dns.TypeA, "172.17.200.3"}, {1, "db", dns.TypeAAAA, "NOERROR"},
		{1, "my_db.test", dns.TypeA, "172.17.200.2"}, {1, "db.shop_default", dns.TypeA, "172.17.200.2"}, {1, "shop-db", dns.TypeA, "172.17.200.2"},
		{3, "web", dns.TypeA, "forwarded"}, {1, "cache", dns.TypeA, "forwarded"}, {4, "db", dns.TypeA, "forwarded"},
		{1, "2.200.17.172.in-addr.arpa", dns.TypePTR, "shop-db."}, {3, "2.200.17.172.in-addr.arpa", dns.TypePTR, "NXDOMAIN"},
		{1, "1.2.0.192.in-addr.arpa", dns.TypePTR, "forwarded"}, {1, "n1.unum", dns.TypeA, "10.0.0.1"}, {1, "none.unum", dns.TypeA, "NXDOMAIN"},
	} {
		got := "forwarded"
		if m := p.Resolve(t.Context(), c.job, new(dns.Msg).SetQuestion(c.name+".", c.kind), true); m != nil {
			if got = dns.RcodeToString[m.Rcode]; len(m.Answer) == 1 {
				got = dns.Field(m.Answer[0], 1)
			}
		}
		if got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
