package state

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// TestGrantNumbers: a page has one owner; asked again the same are told; what belongs to a
// node that has left is given anew; nobody gets the machines' own numbers, or more than there are.
func TestGrantNumbers(t *testing.T) {
	r := founded(t)
	defer r.close()
	r.must(Command{AddToken: &Token{ID: TokenID{7}, Uses: 9, Role: RoleStore}})
	for i := range 3 {
		r.must(Command{AddMember: &AddMember{Token: TokenID{7}, Key: KeyHash{byte(i + 2)}, Hostname: "h", Addr: "h:1", Now: 1}})
	}
	ask := func(n ids.Node, pages, below uint32) []uint32 {
		return r.must(Command{Who: principal.Of(n), GrantNumbers: &GrantNumbers{Pages: pages, Below: below}}).Pages
	}
	for _, c := range []struct {
		node         ids.Node
		pages, below uint32
		want         []uint32
	}{
		{1, 1, MaxPages, []uint32{127}},
		{1, 1, MaxPages, []uint32{127}},
		{2, 2, MaxPages, []uint32{126, 125}},
		{3, 9, 4, []uint32{3, 2, 1}}, // fewer than it wants
		{1, 2, 1 << 31, []uint32{127, 124}},
		{4, 1, 1, nil},
		{4, 1, 0, nil},
	} {
		if got := ask(c.node, c.pages, c.below); !slices.Equal(got, c.want) {
			t.Fatalf("%v wants %d below %d and gets %v, want %v", c.node, c.pages, c.below, got, c.want)
		}
	}
	if got := ask(1, 0, 0); !slices.Equal(got, []uint32{124, 127}) {
		t.Fatalf("n1 owns %v", got)
	}
	r.must(Command{UpdateMember: &UpdateMember{Node: 2, State: Removed}})
	if got := ask(4, 1<<31, MaxPages); len(got) != MaxPages-1-2-3 || got[0] != 126 || got[1] != 125 {
		t.Fatalf("n4 gets %d: %v", len(got), got)
	}
	r.refuse(Command{Who: principal.Of(2), GrantNumbers: &GrantNumbers{Pages: 1, Below: MaxPages}}, errs.Unauthorized, "no member")
	r.replay()
}

// TestSmallPages: a node keeps the PIDs that it had, returns only its own, and leaves a page for each other node.
func TestSmallPages(t *testing.T) {
	r := founded(t)
	defer r.close()
	r.must(Command{AddToken: &Token{ID: TokenID{7}, Uses: 9, Role: RoleStore}})
	for i := range 3 {
		r.must(Command{AddMember: &AddMember{Token: TokenID{7}, Key: KeyHash{byte(i + 2)}, Hostname: "h", Addr: "h:1", Now: 1}})
	}
	ask := func(n ids.Node, c GrantNumbers, want ...uint32) []uint32 {
		t.Helper()
		got := r.must(Command{Who: principal.Of(n), GrantNumbers: &c}).Pages
		if want != nil && !slices.Equal(got, want) {
			t.Fatalf("%v asks %+v and gets %v, want %v", n, c, got, want)
		}
		return got
	}
	small := func(pages uint32, back ...uint32) GrantNumbers {
		return GrantNumbers{Pages: pages, Below: MaxSmallPages, Small: true, Return: back}
	}
	ask(1, GrantNumbers{Pages: 1, Below: MaxPages}, 127)
	for n := range ids.Node(4) {
		r.must(Command{Who: principal.Of(n + 1), UpdateMember: &UpdateMember{Node: n + 1, Rules: Rules}})
	}
	ask(2, small(2, 1023, 1<<20), 1014, 1015)
	ask(1, small(1), 1016, 1017, 1018, 1019, 1020, 1021, 1022, 1023)
	if got := ask(3, GrantNumbers{Pages: 1, Below: MaxPages}); got != nil {
		t.Fatalf("large pages %v are granted among small ones", got)
	}
	ask(1, small(0, 1016, 1017, 1018, 1019, 1020, 1021), 1022, 1023)
	if got := ask(2, small(1<<31)); len(got) != MaxSmallPages-PageParts-2-2 {
		t.Fatalf("a greedy node gets %d pages", len(got))
	}
	ask(3, small(5), 9)
	ask(4, small(5), 8)
	r.must(Command{UpdateMember: &UpdateMember{Node: 2, State: Removed}})
	ask(4, GrantNumbers{Pages: 9, Below: 12, Small: true}, 8, 10, 11)
	r.replay()
}
