package node

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
)

// TestWhereTheyAre: of a node that has moved the latest news is tried first, then what the
// record says. Who took over its old address does not make it dead.
func TestWhereTheyAre(t *testing.T) {
	n, _ := founded(t)
	n.catalog.Set(catalog.Snapshot{Revision: 1 << 40, Members: []state.Member{{ID: 1, Addr: "a:1", State: state.Active}, {ID: 2, Addr: "b:1", State: state.Active}}})
	for _, step := range []struct {
		said string
		want []string
	}{{"", []string{"b:1"}}, {"b:1", []string{"b:1"}}, {"c:1", []string{"c:1", "b:1"}}, {"b:1", []string{"b:1"}}} {
		if step.said != "" {
			n.addrs.Hint(2, step.said)
		}
		if got := n.addrs.Resolve(ids.Node(2)); !slices.Equal(got, step.want) {
			t.Errorf("after %q: %q, want %q", step.said, got, step.want)
		}
	}
	doors := []string{}
	for _, d := range []string{"a:1", "b:1", "a:1", "c:1", "d:1", "e:1"} {
		doors = members.WithSeed(doors, d)
	}
	if !slices.Equal(doors, []string{"e:1", "d:1", "c:1", "a:1"}) {
		t.Errorf("doors: %q", doors)
	}
}
