package catalog

import (
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
)

func TestNameWithTwoMeanings(t *testing.T) {
	c := New(Config{Self: 1, File: datadir.NewNodeFile(datadir.Dir{}, datadir.Info{}), Changed: func() {}})
	list := Snapshot{Revision: 1}
	for i, host := range []string{"n1", "n3", "N2.example.org", "alpha", "n1", "n9"} {
		list.Members = append(list.Members, state.Member{ID: ids.Node(i + 1), Hostname: host, State: state.Active})
	}
	c.Set(list)
	for name, want := range map[string]ids.Node{"id:n1": 1, "n4": 4, "n5": 5, "n9": 6, "alpha": 4, "n2.example.org": 3,
		"id:n2": 2, "id:n3": 3, "host:n2": 3, "host:n3": 2, "host:alpha": 4} {
		if got, err := c.ByName(name); got != want || err != nil {
			t.Errorf("%s: %v, %v; want %v", name, got, err, want)
		}
	}
	for name, want := range map[string]errs.Class{"n1": errs.Invalid, "n2": errs.Invalid, "n3": errs.Invalid, "host:n1": errs.Invalid,
		"id:n9": errs.NotFound, "id:alpha": errs.NotFound, "host:n4": errs.NotFound, "host:": errs.NotFound} {
		if got, err := c.ByName(name); !errs.Has(err, want) {
			t.Errorf("%s: %v, %v; want class %v", name, got, err, want)
		}
	}
}

func TestQueueNamesAreUnique(t *testing.T) {
	c := New(Config{Self: 1, File: datadir.NewNodeFile(datadir.Dir{}, datadir.Info{}), Changed: func() {}})
	list := Snapshot{Revision: 1}
	for i, host := range []string{"debian", "Debian", "n2", "alpha", "alpha"} {
		list.Members = append(list.Members, state.Member{ID: ids.Node(i + 1), Hostname: host, State: state.Active})
	}
	list.Members[3].State = state.Left
	c.Set(list)
	for p, want := range map[ids.Node]string{1: "n1", 2: "id:n2", 3: "n2", 4: "alpha", 5: "alpha", 6: "n6"} {
		if got := c.QueueName(p); got != want {
			t.Errorf("%v is called %s, want %s", p, got, want)
		}
	}
}

// TestSuccessor: who came later at the address of a member, and was admitted, is
// known also when it has left.
func TestSuccessor(t *testing.T) {
	c := New(Config{Self: 1, File: datadir.NewNodeFile(datadir.Dir{}, datadir.Info{}), Changed: func() {}})
	list := Snapshot{Revision: 1}
	for i, m := range []struct {
		addr  string
		state state.State
	}{{"a:1", state.Active}, {"b:1", state.Active}, {"c:1", state.Active}, {"b:1", state.Left}, {"b:1", state.Joining}, {"c:1", state.Removed}, {"c:1", state.Active}} {
		list.Members = append(list.Members, state.Member{ID: ids.Node(i + 1), Addr: m.addr, State: m.state})
	}
	c.Set(list)
	for p, want := range map[ids.Node]ids.Node{1: 0, 2: 4, 3: 7, 4: 0, 7: 0} {
		if got := c.Successor(list.Members[p-1]); got != want {
			t.Errorf("after %v came %v, want %v", p, got, want)
		}
	}
}
