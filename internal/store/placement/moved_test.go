package placement

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/erasure"
)

func randomName(r *rand.Rand) (name [32]byte) {
	binary.BigEndian.PutUint64(name[:], r.Uint64())
	return name
}

func within(rs []Range, name [32]byte) bool {
	return slices.ContainsFunc(rs, func(r Range) bool { return r.Contains(name) })
}

func TestGainedAndMovedAreExact(t *testing.T) {
	before := tableOf(3, 5, 5, 5, 5, 5, 5)
	before.Volumes = []Volume{{ID: 1, Copies: 2, EC: erasure.Layout{K: 3, M: 1}}}
	was, r := NewMap(before), rand.New(rand.NewPCG(1, 2))
	for _, split := range []bool{false, true} {
		after := before
		after.Nodes = append(slices.Clone(before.Nodes), Node{ID: 7, Weight: 1, Split: split})
		is := NewMap(after)
		for v := range ids.Volume(2) {
			if got := Gained(was, is, 1, v); got != nil {
				t.Errorf("n1 gains %d ranges when n7 joins", len(got))
			}
			moved, gained, lost, all := Moved(was, is, v), Gained(was, is, 7, v), Gained(is, was, 1, v), Gained(nil, is, 7, v)
			if len(moved) == 0 || !slices.Equal(moved, gained) || !slices.Equal(all, gained) {
				t.Fatalf("%d ranges move, and n7 gains %d and holds %d", len(moved), len(gained), len(all))
			}
			for range 500 {
				name := randomName(r)
				if holds := is.Keeps(7, v, name) || is.Stripe(v, name).Holds(7); within(gained, name) != holds {
					t.Fatalf("n7 holds %x: %v, but Gained disagrees", name[:2], holds)
				}
				loses := was.Keeps(1, v, name) && !is.Keeps(1, v, name) || was.Stripe(v, name).Holds(1) && !is.Stripe(v, name).Holds(1)
				if within(lost, name) != loses {
					t.Fatalf("n1 loses %x: %v, but Gained disagrees", name[:2], loses)
				}
			}
		}
	}
	// The stripes have replaced the copies, so their holders need them again.
	plain := NewMap(tableOf(2, 5, 5, 5, 5, 5, 5))
	if got, want := Gained(was, plain, 1, 1), Gained(nil, plain, 1, 1); !slices.Equal(got, want) {
		t.Errorf("after the end of erasure coding, n1 gains %d of its %d ranges", len(got), len(want))
	}
	if all := Moved(was, plain, 1); len(all) != 1 || !all[0].Contains([32]byte{}) || !all[0].Contains([32]byte{0xff, 0xff, 0xff}) {
		t.Errorf("another layout moves %x", all)
	}
}

func TestSieveFindsTheSameOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for _, racks := range []int{0, 2, 5, 40} {
		table := Table{Copies: 3}
		for i := range 100 {
			n := Node{ID: ids.Node(i + 1), Weight: r.Uint32() >> r.IntN(8), Away: r.IntN(10) == 0}
			if racks > 0 {
				n.Domain = fmt.Sprint(r.IntN(racks))
			}
			table.Nodes = append(table.Nodes, n)
		}
		m := NewMap(table)
		if m.first == len(m.nodes) {
			t.Fatal("the map has whole orders")
		}
		for g, all := 0, m.sorter(); g < m.groups; g++ {
			if got, want := m.keepers(g, m.first), all.first(nil, g, m.first); !slices.Equal(got, want) {
				t.Fatalf("%d racks, group %d: %v, want %v", racks, g, got, want)
			}
		}
	}
}

func equalDisks(n int) (disks []Disk) {
	for i := range n {
		disks = append(disks, Disk{ID: ids.Node(i + 1), Size: 20 << 40, Domain: fmt.Sprint("rack", i%40)})
	}
	return disks
}

func TestSplittingGroupsMovesNoData(t *testing.T) {
	disks := equalDisks(splitFrom + 1)
	small := Plan(Table{}, disks[:splitFrom], 3)
	large := small
	large.Nodes = append(slices.Clone(small.Nodes), Node{ID: splitFrom + 1, Weight: small.Nodes[0].Weight, Domain: "new", Split: true})
	was, is := NewMap(small), NewMap(large)
	if was.groups != groups || is.groups != splitGroups {
		t.Fatalf("%d and then %d groups", was.groups, is.groups)
	}
	if got, want := moved(was, is), is.Share(splitFrom+1); got != want || want == 0 {
		t.Errorf("%v of the blocks move, but the new node holds %v", got, want)
	}
}

func TestThousandNodesUseTheirDisks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	disks := equalDisks(1000)
	table := Plan(Plan(Table{}, disks[:splitFrom], 3), disks, 3)
	if table.Nodes[splitFrom-1].Split || !table.Nodes[splitFrom].Split {
		t.Fatal("only the nodes that joined a large cluster must be split")
	}
	m := NewMap(table)
	got := holds(m, disks)
	if t.Logf("usable: %.3f", got); got < 0.93 {
		t.Errorf("%.3f of the space is usable", got)
	}
	disks[500].Away = true
	away := Plan(table, disks, 3)
	if got, share := moved(m, NewMap(away)), m.Share(501); got > mayMove*share {
		t.Errorf("%v of the blocks move for a share of %v", got, share)
	}
	disks[500].Away, disks[0].Away = false, true
	for _, n := range Plan(away, disks, 3).Nodes {
		if n.Split != (n.ID > splitFrom) {
			t.Errorf("%v changed its groups after an absence", n.ID)
		}
	}
}

func TestMarginWithout(t *testing.T) {
	table := tableOf(3, 1, 1, 1, 1, 1, 1)
	table.Nodes[0].Domain, table.Nodes[1].Domain = "rack", "rack"
	for _, c := range []struct {
		lost []ids.Node
		want int
	}{{nil, 2}, {[]ids.Node{3}, 1}, {[]ids.Node{1, 2}, 1}, {[]ids.Node{1, 3}, 0}, {[]ids.Node{1, 3, 4}, -1}} {
		if got := NewMap(table).MarginWithout(func(n ids.Node) bool { return slices.Contains(c.lost, n) }); got != c.want {
			t.Errorf("without %v the margin is %d, want %d", c.lost, got, c.want)
		}
	}
}
