package placement

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// nameIn returns a block's name that is in the group.
func nameIn(g int) [32]byte { return [32]byte{byte(g >> 4), byte(g<<4) | 0xa, 0xff} }

func tableOf(copies int, weights ...uint32) Table {
	t := Table{Copies: copies}
	for i, k := range weights {
		t.Nodes = append(t.Nodes, Node{ID: ids.Node(i + 1), Weight: k})
	}
	return t
}

// TestGolden: blocks are where old tables put them, so a table means the same for ever
// and on every machine. If this fails the code is wrong, not the test.
func TestGolden(t *testing.T) {
	table := tableOf(2, 16, 40, 100, 3, 1000)
	table.Nodes[1].Domain, table.Nodes[4].Domain = "hall", "hall"
	digest := func(t Table) string {
		m, h := NewMap(t), sha256.New()
		for g := range groups {
			for _, n := range m.Order(nameIn(g)) {
				h.Write(binary.BigEndian.AppendUint64(nil, uint64(n)))
			}
		}
		return fmt.Sprintf("%x", h.Sum(nil)[:8])
	}
	if got, want := digest(table), "e471c4304413753d"; got != want {
		t.Errorf("the orders of all groups have the digest %s, want %s", got, want)
	}
	if got, want := fmt.Sprint(NewMap(table).Order([32]byte{0xab, 0xcd})), "[n5 n3 n1 n4 n2]"; got != want {
		t.Errorf("a block's nodes are %s, want %s", got, want)
	}
	slices.Reverse(table.Nodes)
	if got, want := digest(table), "e471c4304413753d"; got != want {
		t.Errorf("with the nodes in another order the digest is %s, want %s", got, want)
	}
}

func TestFewNodesKeepAll(t *testing.T) {
	for n := range 4 {
		m := NewMap(tableOf(3, []uint32{1, 1000, 30}[:n]...))
		for g := range groups {
			if got := m.Of(0, nameIn(g)); len(got) != n || len(m.Order(nameIn(g))) != n {
				t.Fatalf("of %d nodes %v keep a block", n, got)
			}
		}
		for i := range n {
			if id := ids.Node(i + 1); m.Share(id) != 1 || !m.Keeps(id, 0, nameIn(7)) {
				t.Errorf("of %d nodes %v does not keep all", n, id)
			}
		}
		if m.Share(9) != 0 || m.Keeps(9, 0, nameIn(7)) {
			t.Errorf("a node that is not in the table keeps something")
		}
	}
}

// TestWeightsAreShares: the first place is a node's as often as its weight is of all,
// and the second as often as of those that are left, as far as chance allows.
func TestWeightsAreShares(t *testing.T) {
	weights := []uint32{1e6, 2e6, 5e6, 1e7, 1e7, 2e7, 5e7, 1e8, 1e8, 2e8}
	m := NewMap(tableOf(2, weights...))
	sum := 0.0
	for _, k := range weights {
		sum += float64(k)
	}
	first, second := make([]float64, len(weights)), make([]float64, len(weights))
	expected := make([]float64, len(weights))
	for g := range groups {
		of := m.Of(0, nameIn(g))
		first[of[0]-1]++
		second[of[1]-1]++
		for i, k := range weights {
			if of[0] != ids.Node(i+1) {
				expected[i] += float64(k) / (sum - float64(weights[of[0]-1]))
			}
		}
	}
	for i, k := range weights {
		for place, c := range [][2]float64{{first[i], groups * float64(k) / sum}, {second[i], expected[i]}} {
			if off := math.Abs(c[0]-c[1]) / math.Sqrt(c[1]); off > 4 {
				t.Errorf("weight %d: %v times in place %d, want about %.0f", k, c[0], place, c[1])
			}
		}
	}
}

// TestOnlyWhoGetsMoreGetsBlocks: no block moves between nodes whose weights stay.
func TestOnlyWhoGetsMoreGetsBlocks(t *testing.T) {
	old := tableOf(3, 20, 30, 40, 50, 60, 70)
	for i := range old.Nodes[:4] {
		old.Nodes[i].Domain = fmt.Sprint("rack", i%2)
	}
	for name, add := range map[string]Node{
		"a node":                 {ID: 9, Weight: 45},
		"a node in a domain":     {ID: 9, Weight: 45, Domain: "rack1"},
		"weight":                 {ID: 5, Weight: 61},
		"weight within a domain": {ID: 2, Weight: 60, Domain: "rack1"},
	} {
		more := Table{Copies: 3, Nodes: slices.DeleteFunc(slices.Clone(old.Nodes), func(n Node) bool { return n.ID == add.ID })}
		more.Nodes = append(more.Nodes, add)
		was, is := NewMap(old), NewMap(more)
		got := 0
		for g := range groups {
			for _, n := range is.Of(0, nameIn(g)) {
				if was.Keeps(n, 0, nameIn(g)) {
					continue
				}
				if got++; n != add.ID {
					t.Fatalf("%s more: %v gets blocks", name, n)
				}
			}
		}
		if got == 0 {
			t.Errorf("%s more: nothing moves", name)
		}
	}
}

// checkDomains: a group's order begins with one node of each domain.
func checkDomains(t *testing.T, m *Map) {
	t.Helper()
	domain, n := domains(m.nodes)
	for g := range groups {
		seen := map[int]bool{}
		for _, i := range m.places[g*len(m.nodes):][:n] {
			seen[domain[i]] = true
		}
		if len(seen) != n {
			t.Fatalf("group %d: the first %d nodes are in %d domains", g, n, len(seen))
		}
	}
}

func TestDomainsAreSpread(t *testing.T) {
	table := tableOf(3, 10, 1000, 1000, 1000, 20, 30)
	for i := range 4 {
		table.Nodes[i].Domain = "hall"
	}
	checkDomains(t, NewMap(table))
	if got := NewMap(table); got.Share(5) != 1 || got.Share(6) != 1 {
		t.Errorf("three copies in three domains: two that are one node each keep %v and %v", got.Share(5), got.Share(6))
	}
}

func TestRoom(t *testing.T) {
	m := NewMap(tableOf(1, 50, 50, 50))
	free := map[ids.Node]uint64{1: 1 << 30, 2: 1 << 40}
	room := func() uint64 {
		return m.Room(0, func(n ids.Node) (uint64, bool) { f, ok := free[n]; return f, ok })
	}
	if got, want := float64(room()), (1<<30)/m.Share(1); math.Abs(got-want) > 1 {
		t.Errorf("room for %v, want %v: what the fullest disk allows", got, want)
	}
	free = map[ids.Node]uint64{2: math.MaxUint64}
	if got := room(); got != math.MaxUint64 {
		t.Errorf("room for %d on a disk without end", got)
	}
	free[3] = 0
	if got := room(); got != 0 {
		t.Errorf("room for %d with a full disk", got)
	}
	free = nil
	if got := room(); got != 0 {
		t.Errorf("room for %d on disks of which nothing is known", got)
	}
}

// FuzzTable: any table works out to a map that is in order, and planning goes on from it.
func FuzzTable(f *testing.F) {
	f.Add(0, []byte{})
	f.Add(-5, []byte{1, 0, 0, 1, 0, 0, 1, 255, 1})
	f.Add(2, []byte{1, 255, 0, 1, 3, 1, 0, 9, 0, 2, 0, 1, 3, 20, 1})
	f.Add(math.MaxInt, []byte{3, 9, 1, 2, 9, 1, 1, 9, 1, 250, 255, 2})
	f.Fuzz(func(t *testing.T, copies int, b []byte) {
		table := Table{Copies: copies}
		var disks []Disk
		for ; len(b) >= 3 && len(table.Nodes) < 8; b = b[3:] {
			n := Node{ID: ids.Node(b[0]), Weight: uint32(b[1]), Domain: []string{"", "a", "b"}[b[2]%3]}
			if b[1] > 250 {
				n.Weight = math.MaxUint32
			}
			table.Nodes = append(table.Nodes, n)
			if b[2] < 128 {
				disks = append(disks, Disk{ID: n.ID, Size: uint64(b[1]) << (b[2] % 57), Domain: n.Domain})
			}
		}
		for _, table := range []Table{table, Plan(table, disks, copies)} {
			m := NewMap(table)
			checkDomains(t, m)
			sum, known := 0.0, 0
			for i := range 256 {
				if slices.ContainsFunc(table.Nodes, func(n Node) bool { return i > 0 && n.ID == ids.Node(i) }) {
					known++
				}
				sum += m.Share(ids.Node(i))
			}
			if want := min(max(copies, 1), known); sum != float64(want) {
				t.Errorf("%v: the shares are %v in all, want %d", table, sum, want)
			}
			order := slices.Clone(m.Order(nameIn(5)))
			slices.Sort(order)
			if len(slices.Compact(order)) != known {
				t.Errorf("%v: the order has %v", table, order)
			}
		}
	})
}

func BenchmarkNewMap50(b *testing.B) {
	table := tableOf(3, slices.Repeat([]uint32{20, 40, 60, 80, 100}, 10)...)
	for b.Loop() {
		NewMap(table)
	}
}

// TestVolumesHaveCopiesOfTheirOwn: a volume with fewer copies has the first of those nodes that
// others have, one with more has further ones, and of one that is not known all that may be.
func TestVolumesHaveCopiesOfTheirOwn(t *testing.T) {
	table := tableOf(3, 40, 50, 60, 70, 80)
	table.Volumes = []Volume{{ID: 7, Copies: 1}, {ID: 8, Copies: 4}, {ID: 9, Copies: 100}}
	m := NewMap(table)
	for v, want := range map[ids.Volume]int{0: 3, 1: 3, 7: 1, 8: 4, 9: 5, Any: 5} {
		if m.Copies(v) != want {
			t.Errorf("volume %d: %d copies, want %d", v, m.Copies(v), want)
		}
		kept := map[ids.Node]int{}
		for g := range groups {
			of, order := m.Of(v, nameIn(g)), m.Order(nameIn(g))
			if !slices.Equal(of, order[:want]) {
				t.Fatalf("volume %d: %v keep a block, in the order of %v", v, of, order)
			}
			for i, n := range order {
				if m.Keeps(n, v, nameIn(g)) != (i < want) {
					t.Fatalf("volume %d: %v keeps a block: %v", v, n, i >= want)
				}
				if i < want {
					kept[n]++
				}
			}
		}
		most := 0
		for _, k := range kept {
			most = max(most, k)
		}
		room := m.Room(v, func(ids.Node) (uint64, bool) { return 1 << 30, true })
		if want := float64(1<<30) * groups / float64(most); math.Abs(float64(room)-want) > 1 {
			t.Errorf("volume %d: room for %d, want %.0f", v, room, want)
		}
	}
}

// TestWhoIsAwayStandsLast: others keep the blocks of a node that is away, none moves between those, and
// it keeps what there is nobody else for.
func TestWhoIsAwayStandsLast(t *testing.T) {
	var disks []Disk
	for i := range 4 {
		disks = append(disks, Disk{ID: ids.Node(i + 1), Size: 10 << 30})
	}
	all := Plan(Table{}, disks, 3)
	all.Volumes = []Volume{{ID: 5, Copies: 4}}
	disks[1].Away = true
	table := Plan(all, disks, 3)
	table.Volumes = all.Volumes
	was, m := NewMap(all), NewMap(table)
	for g := range groups {
		if of := m.Of(0, nameIn(g)); slices.Contains(of, 2) {
			t.Fatalf("%v keep a block, and n2 is away", of)
		}
		if of := m.Of(5, nameIn(g)); of[3] != 2 {
			t.Fatalf("%v keep a block of which there are to be four, and n2 is away", of)
		}
		for _, n := range was.Of(0, nameIn(g)) {
			if n != 2 && !m.Keeps(n, 0, nameIn(g)) {
				t.Fatalf("%v keeps a block no more since n2 is away", n)
			}
		}
	}
	if got := Plan(table, disks, 3); fmt.Sprint(got) != fmt.Sprint(table) {
		t.Errorf("the table changes once more, from %v to %v", table, got)
	}
	if got := m.Keepers(); len(got) != 4 {
		t.Errorf("%v keep blocks: of some there are to be four", got)
	}
	table.Volumes = nil
	if got := NewMap(table).Keepers(); !slices.Equal(got, []ids.Node{1, 3, 4}) {
		t.Errorf("%v keep blocks, and n2 is away", got)
	}
	disks[1].Away = false
	if got := NewMap(Plan(table, disks, 3)); got.Share(2) < 0.6 {
		t.Errorf("n2 is back and keeps %v of all blocks", got.Share(2))
	}
}

func TestStripeSetsHaveDifferentRows(t *testing.T) {
	m := NewMap(Table{Copies: 3, Nodes: []Node{{ID: 1, Weight: 1}, {ID: 2, Weight: 1}, {ID: 257, Weight: 1}}})
	for _, set := range m.StripeSets(3) {
		if len(set) != 2 || !slices.Contains(set, 2) {
			t.Fatalf("holders %v, want n2 and one of n1 and n257", set)
		}
	}
}
