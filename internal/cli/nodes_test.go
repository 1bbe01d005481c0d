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

func TestNodeThatLeadsManyGroups(t *testing.T) {
	var out strings.Builder
	self := &api.Self{}
	st := &api.StatusResponse{Members: []*api.Member{{Id: 1, Self: self}}}
	for g := range uint64(1000) {
		self.Groups = append(self.Groups, &api.Group{Id: g + 1, Role: "leader"})
	}
	if err := printNodes(&out, st); err != nil || !strings.Contains(out.String(), " 1 2 3 4 5 6 7 8 and 992 more ") {
		t.Errorf("%s%v", out.String(), err)
	}
}
