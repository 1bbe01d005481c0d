package state

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func TestPlacing(t *testing.T) {
	r := people(t) // n1 and n3 store, n2 is a client, n4 was removed, n5 is a witness
	defer r.close()
	add := func(name string) *Volume {
		return r.must(Command{AddVolume: &AddVolume{Name: name, Dir: 1, Entry: name, Voters: []ids.Node{1, 3}}}).Volume
	}
	placing := func(c Placing) Command {
		cmd := PlacingCommand(c)
		cmd.Who.Node, cmd.Who.System = 1, true
		return cmd
	}
	old := add("old")
	r.refuse(placing(Placing{Volume: old.ID, Target: []ids.Node{1}}), errs.NotSupported, "rule version")
	for _, n := range []ids.Node{1, 3} {
		c := Command{UpdateMember: &UpdateMember{Node: n, Rules: PlacementRules}}
		c.Who.Node, c.Who.System = n, true
		r.must(c)
	}
	v := add("new")
	is := func(id ids.Volume, want string) {
		t.Helper()
		x, err := r.view().Volume(id)
		if got := fmt.Sprint(x.Placement, x.Founder(3)); err != nil || got != want {
			t.Fatalf("%s, %v; want %s", got, err, want)
		}
	}
	is(old.ID, "{0 [] [] [] [] 0 0} true")
	is(v.ID, "{0 [n1 n3] [] [] [] 0 0} true")
	for _, c := range []Placing{
		{Volume: v.ID, Epoch: 1, Target: []ids.Node{1}},
		{Volume: 9, Target: []ids.Node{1}},
		{Volume: v.ID, Target: []ids.Node{3, 1}},
		{Volume: v.ID, Target: []ids.Node{1, 2}},
		{Volume: v.ID, Target: []ids.Node{1, 4}},
		{Volume: v.ID, Target: []ids.Node{5}},
		{Volume: v.ID, Term: 2, Index: 9}, // no move is under way
	} {
		r.refuse(placing(c), errs.Stale, "changed")
	}
	r.refuse(PlacingCommand(Placing{Volume: v.ID, Target: []ids.Node{1}}), errs.Permission, "storing node")

	r.must(placing(Placing{Volume: v.ID, Target: []ids.Node{1, 5}}))
	r.must(placing(Placing{Volume: v.ID, Epoch: 1, Target: []ids.Node{1}}))
	is(v.ID, "{2 [n1 n3] [n1] [n5] [] 0 0} true")
	r.refuse(placing(Placing{Volume: v.ID, Epoch: 1, Term: 2, Index: 9}), errs.Stale, "changed")
	r.must(placing(Placing{Volume: v.ID, Epoch: 2, Term: 2, Index: 9}))
	is(v.ID, "{3 [n1] [] [] [n3] 2 9} false")
	r.must(placing(Placing{Volume: v.ID, Epoch: 3, Target: []ids.Node{1, 3}}))
	is(v.ID, "{4 [n1] [n1 n3] [n3] [n3] 2 9} false")
	r.must(placing(Placing{Target: []ids.Node{1, 3}}))
	r.must(placing(Placing{Epoch: 1, Term: 2, Index: 9}))
	is(0, "{2 [n1 n3] [] [] [] 2 9} false")

	r.must(placing(Placing{Volume: old.ID, Target: []ids.Node{3}}))
	is(old.ID, "{1 [] [n3] [n3] [] 0 0} true")
	r.must(placing(Placing{Volume: old.ID, Epoch: 1, Term: 2, Index: 9}))
	is(old.ID, "{2 [n3] [] [] [n1] 2 9} true")
}
