package placement

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/store/erasure"
)

func TestStripesNeedDomainsAndRows(t *testing.T) {
	l := erasure.Layout{K: 2, M: 1}
	for want, nodes := range map[string][]Node{
		"": {{ID: 1, Domain: "a"}, {ID: 2, Domain: "a"}, {ID: 3}, {ID: 259}, {ID: 4}},
		"3 failure domains, but the 3 storage nodes are in 2": {{ID: 1, Domain: "a"}, {ID: 2, Domain: "a"}, {ID: 3}},
		"3 storage nodes, but the cluster has 2":              {{ID: 1}, {ID: 2}},
		"n1 and n257 count as one":                            {{ID: 1}, {ID: 2}, {ID: 257}},
	} {
		if why := Shortfall(l, nodes); !strings.Contains(why, want) || want == "" && why != "" {
			t.Errorf("%q, want %q", why, want)
		}
		m := NewMap(Table{Copies: 1, Nodes: nodes, Volumes: []Volume{{ID: 7, Copies: 1, EC: l}}})
		if m.Copies(7) != 2 {
			t.Errorf("new data has %d copies", m.Copies(7))
		}
		for i := range 256 {
			s := m.Stripe(7, [32]byte{byte(i)})
			if s.Spread != (want == "") || s.Spread && (s.Holds(1) == s.Holds(2) || s.Holds(3) == s.Holds(259)) {
				t.Fatalf("%v: %+v", nodes, s)
			}
		}
	}
}
