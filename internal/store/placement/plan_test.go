package placement

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// possible returns how much content could be kept at best: of each block a node has one
// copy at most, and so has a failure domain while there are enough of them; if there are
// not, each has one at least.
func possible(disks []Disk, copies int) float64 {
	copies = min(copies, len(disks))
	byDomain := map[string][]float64{}
	for _, d := range disks {
		name := d.Domain
		if name == "" {
			name = "of " + d.ID.String()
		}
		byDomain[name] = append(byDomain[name], float64(d.Size))
	}
	fits := func(content float64) bool {
		all := 0.0
		for _, sizes := range byDomain {
			sum := 0.0
			for _, s := range sizes {
				sum += min(s, content)
			}
			switch spare := copies - len(byDomain); {
			case spare <= 0:
				sum = min(sum, content)
			case sum < content:
				return false
			default:
				sum = min(sum, content*float64(spare+1))
			}
			all += sum
		}
		return all >= content*float64(copies)*(1-1e-9)
	}
	low, high := 0.0, 1e20
	for range 120 {
		if mid := (low + high) / 2; fits(mid) {
			low = mid
		} else {
			high = mid
		}
	}
	return low
}

// holds returns which part of what is possible the disks hold by the map.
func holds(m *Map, disks []Disk) float64 {
	room := m.Room(0, func(n ids.Node) (uint64, bool) {
		i := slices.IndexFunc(disks, func(d Disk) bool { return d.ID == n })
		return disks[i].Size, true
	})
	return float64(room) / possible(disks, m.table.Copies)
}

// randomDisks returns disks whose sizes are within a factor of 50, of some sets in racks.
func randomDisks(r *rand.Rand, n int) []Disk {
	racks, small := r.IntN(3) == 0, r.IntN(2) == 0
	out := make([]Disk, n)
	for i := range out {
		size := 1 + 49*r.Float64()
		if small { // most of them
			size = math.Pow(50, r.Float64())
		}
		out[i] = Disk{ID: ids.Node(i + 1), Size: uint64(size * (1 << 30))}
		if racks && r.IntN(2) == 0 {
			out[i].Domain = fmt.Sprint("rack", r.IntN(5))
		}
	}
	return out
}

func TestPlanOfSixDisks(t *testing.T) {
	var disks []Disk
	for i, gib := range []uint64{2, 2, 4, 4, 8, 8} {
		disks = append(disks, Disk{ID: ids.Node(i + 1), Size: gib << 30})
	}
	if ideal := possible(disks, 2) / (1 << 30); math.Abs(ideal-14) > 0.001 {
		t.Fatalf("%v GiB are possible, want 14", ideal)
	}
	got := 14 * holds(NewMap(Plan(Table{}, disks, 2)), disks)
	t.Logf("%.2f GiB of 14", got)
	if got < 13.3 {
		t.Errorf("they hold %.2f GiB, want 13.3 at least", got)
	}
}

// TestPlanOfUnequalDisks: a disk a thousandth as large as others keeps a thousandth as much, and one for which
// that is less than a group keeps nothing, so that it does not limit what all hold.
func TestPlanOfUnequalDisks(t *testing.T) {
	var disks []Disk
	for i, gib := range []uint64{1, 50, 500, 50_000, 50_000, 50_000} {
		disks = append(disks, Disk{ID: ids.Node(i + 1), Size: gib << 30})
	}
	m := NewMap(Plan(Table{}, disks, 1))
	if got := [3]float64{m.share(0) * groups, m.share(1) * groups, m.share(2) * groups}; got != [3]float64{0, 1, 13} {
		t.Errorf("the small disks keep %v groups, want 0, 1, 13", got)
	}
	if got := holds(m, disks); got < 0.95 {
		t.Errorf("%.3f of what is possible", got)
	}
}

func TestPlanHoldsWhatIsPossible(t *testing.T) {
	for part := range uint64(4) {
		t.Run(fmt.Sprint(part), func(t *testing.T) {
			t.Parallel()
			r := rand.New(rand.NewPCG(part, 1))
			least, sum := 1.0, 0.0
			for range 25 {
				disks, copies := randomDisks(r, int(3*math.Pow(51.0/3, r.Float64()))), 1+r.IntN(3)
				got := holds(NewMap(Plan(Table{}, disks, copies)), disks)
				least, sum = min(least, got), sum+got
				if got < 0.9 {
					t.Errorf("%d copies on %v: %.3f of what is possible", copies, disks, got)
				}
			}
			t.Logf("least %.3f, on average %.3f of what is possible", least, sum/25)
		})
	}
}

// TestPlanMovesLittle: nodes come and go, one at a time; what moves is not much more than
// what they keep, the disks are still used well, and then the table stays.
func TestPlanMovesLittle(t *testing.T) {
	for part := range uint64(3) {
		t.Run(fmt.Sprint(part), func(t *testing.T) {
			t.Parallel()
			r := rand.New(rand.NewPCG(part, 2))
			copies, all := 1+int(part), randomDisks(r, 9)
			disks := all[:1]
			table := Plan(Table{}, disks, copies)
			was := NewMap(table)
			least, most := 1.0, 0.0
			for step := range 14 {
				var who ids.Node
				if step < 8 {
					disks = all[:step+2]
					who = disks[step+1].ID
				} else {
					i := r.IntN(len(disks))
					who = disks[i].ID
					disks = slices.Delete(slices.Clone(disks), i, i+1)
				}
				table = Plan(table, disks, copies)
				is := NewMap(table)
				moved := 0.0
				for g := range groups {
					for _, n := range is.Of(0, nameIn(g)) {
						if !was.Keeps(n, 0, nameIn(g)) {
							moved += 1.0 / groups
						}
					}
				}
				part := moved / max(was.Share(who), is.Share(who))
				least, most = min(least, holds(is, disks)), max(most, part)
				if part > 1.3 {
					t.Errorf("step %d: %v comes or goes, and %.2f times its share moves", step, who, part)
				}
				if !reflect.DeepEqual(Plan(table, disks, copies), table) {
					t.Errorf("step %d: the table changes once more", step)
				}
				was = is
			}
			t.Logf("%d copies: at most %.2f times the share moves; at least %.3f of what is possible", copies, most, least)
		})
	}
}

func TestPlanLeavesTheTable(t *testing.T) {
	disks := randomDisks(rand.New(rand.NewPCG(1, 3)), 8)
	for i := range disks {
		disks[i].Domain = ""
	}
	old := Plan(Table{}, disks, 2)
	slices.Reverse(old.Nodes)
	with := func(change func(d []Disk)) []Disk {
		d := slices.Clone(disks)
		change(d)
		return d
	}
	for _, c := range []struct {
		name   string
		disks  []Disk
		copies int
		stays  bool
	}{
		{"the same", disks, 2, true},
		{"in another order", with(func(d []Disk) { slices.Reverse(d) }), 2, true},
		{"a disk a little larger", with(func(d []Disk) { d[3].Size += d[3].Size / 8 }), 2, true},
		{"all twice as large", with(func(d []Disk) {
			for i := range d {
				d[i].Size *= 2
			}
		}), 2, true},
		{"a disk twice as large", with(func(d []Disk) { d[3].Size *= 2 }), 2, false},
		{"a disk half as large", with(func(d []Disk) { d[3].Size /= 2 }), 2, false},
		{"two in one domain", with(func(d []Disk) { d[3].Domain, d[4].Domain = "a", "a" }), 2, false},
		{"a copy more", disks, 3, false},
		{"a copy less", disks, 1, false},
	} {
		next := Plan(old, c.disks, c.copies)
		if stays := reflect.DeepEqual(next, old); stays != c.stays {
			t.Errorf("%s: the table stays: %v", c.name, stays)
		}
		if again := Plan(next, c.disks, c.copies); !reflect.DeepEqual(again, next) {
			t.Errorf("%s: it changes once more", c.name)
		}
		if got := holds(NewMap(next), c.disks); got < 0.8 {
			t.Errorf("%s: %.3f of what is possible", c.name, got)
		}
	}
	if got := Plan(old, nil, 3); !reflect.DeepEqual(got, old) {
		t.Errorf("without disks it becomes %v", got)
	}
}

func BenchmarkPlan50(b *testing.B) {
	disks := randomDisks(rand.New(rand.NewPCG(1, 5)), 50)
	for b.Loop() {
		Plan(Table{}, disks, 3)
	}
}

func TestHolds(t *testing.T) {
	for _, c := range []struct {
		sizes  []uint64
		copies int
		away   int // so many of the last ones
		want   uint64
	}{
		{nil, 3, 0, 0},
		{[]uint64{1000}, 3, 0, 1000},
		{[]uint64{1000, 400}, 3, 0, 400}, // each keeps everything
		{[]uint64{1000, 400}, 3, 1, 1000},
		{[]uint64{1000, 1000, 1000, 1000}, 2, 0, 2000},
		{[]uint64{2000, 2000, 4000, 4000, 8000, 8000}, 2, 0, 14000},
		{[]uint64{1000, 1000}, 3, 2, 0},
	} {
		var disks []Disk
		for i, s := range c.sizes {
			disks = append(disks, Disk{ID: ids.Node(i + 1), Size: s, Away: i >= len(c.sizes)-c.away})
		}
		if got := Holds(disks, c.copies); got > c.want || float64(got) < 0.9*float64(c.want) {
			t.Errorf("%v with %d copies, %d away: %d, want about %d", c.sizes, c.copies, c.away, got, c.want)
		}
	}
}
