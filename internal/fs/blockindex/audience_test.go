package blockindex

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// A hint goes to exactly the nodes with a duty for the changed blocks, and to all when the leader cannot tell.
func TestAudience(t *testing.T) {
	r, table := newReplica(t), placement.Table{Copies: 3}
	var all []ids.Node
	for n := range ids.Node(40) {
		all, table.Nodes = append(all, n+1), append(table.Nodes, placement.Node{ID: n + 1, Weight: 1})
	}
	var a Audience
	expect := func(what string, want []ids.Node) {
		t.Helper()
		wantHead, _ := r.view.BlockSequence()
		if head, got, err := a.Next(r.view, 0, all); err != nil || head != wantHead || !slices.Equal(got, want) {
			t.Errorf("%s: head %d for %v, want %v: %v", what, head, got, want, err)
		}
	}
	expect("at first", all)
	for i, volumes := range [][]placement.Volume{nil, {{Copies: 3, EC: erasure.Layout{K: 4, M: 2}}}} {
		table.Volumes = volumes
		place, name := placement.NewMap(table), ids.BlockName{0: 0xf0 + byte(i), 31: 1}
		if again := a.Adopt(place); len(again) != i || len(a.Adopt(place)) > 0 {
			t.Errorf("placement %d repeats the hints of %v", i, again)
		} else if i > 0 {
			expect("after a new placement", all)
		}
		r.write([]ids.BlockName{name})
		want := slices.DeleteFunc(slices.Clone(all), func(n ids.Node) bool { d := claims.DutyOf(place, n, 0, name); return !d.Holds && !d.Copy })
		if expect("after a write", want); len(want) != 3+3*i {
			t.Errorf("%v hold the block", want)
		}
		expect("without a change", nil)
	}
	a.Forget(0)
	expect("after an election", all)
	for res := r.apply(meta.Command{Index: &meta.IndexCommand{Rebuild: true}}); res.Due&meta.ChoreIndex != 0; {
		res = r.apply(meta.Command{Index: &meta.IndexCommand{}})
	}
	expect("after a rebuild", all)
}
