package cli

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/control/api"
)

// TestNodesTable: what is not known of a node is -, and a full disk is not that.
func TestNodesTable(t *testing.T) {
	node := func(m *api.Member) *api.Member {
		m.Hostname, m.Addr, m.State, m.Role = "h", "a", "member", "store"
		return m
	}
	var out strings.Builder
	if err := printNodes(&out, &api.StatusResponse{Members: []*api.Member{
		node(&api.Member{Id: 1, Alive: true, Self: &api.Self{Mounted: true, FreeBytes: 3 << 29, Jobs: 2}}),
		node(&api.Member{Id: 2, Alive: true, Self: &api.Self{}}),
		node(&api.Member{Id: 3, Alive: true}),
		node(&api.Member{Id: 4, Silent: durationpb.New(time.Second / 3), Unheard: true}),
		node(&api.Member{Id: 5, Silent: durationpb.New(9 * time.Second), Unheard: true}),
		node(&api.Member{Id: 6, Silent: durationpb.New(9 * time.Second)}),
	}}); err != nil {
		t.Fatal(err)
	}
	want := []string{ // from ALIVE on
		"yes - yes - 2 0.00 1.5 GiB -", "yes - no - 0 0.00 0.0 GiB -", "yes - - - - 0.00 - -",
		"no - - - - - - -", "no >9s - - - - - -", "no 9s - - - - - -",
	}
	for i, line := range strings.Split(strings.TrimSpace(out.String()), "\n")[1:] {
		if got := strings.Join(strings.Fields(line)[5:], " "); got != want[i] {
			t.Errorf("n%d: %q, want %q", i+1, got, want[i])
		}
	}
}

func TestRoleAndLeadership(t *testing.T) {
	leading := func(first, last uint64) *api.Self {
		self := &api.Self{}
		for g := first; g <= last; g++ {
			self.Groups = append(self.Groups, &api.Group{Id: g, Role: "leader"})
		}
		return self
	}
	for want, m := range map[string]*api.Member{
		"storage no 0s - cluster, 999 volumes -": {Role: "store", Self: leading(1, 1000)},
		"storage no 0s - 1 volume -":             {Role: "store", Self: leading(2, 2)},
		"compute-only no 0s - cluster -":         {Role: "store", Guest: true, Self: leading(1, 1)},
		"witness no 0s - - -":                    {Role: "witness"},
	} {
		var out strings.Builder
		err := printNodes(&out, &api.StatusResponse{Members: []*api.Member{m}})
		if got := strings.Join(strings.Fields(out.String()), " "); err != nil || !strings.Contains(got, " "+want+" ") {
			t.Errorf("no %q in %s (%v)", want, got, err)
		}
	}
}
