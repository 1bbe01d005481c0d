package reconciler

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

func TestRepairWaitsForAReboot(t *testing.T) {
	type silence = map[ids.Node]time.Duration
	const minute = time.Minute
	plain := placement.Volume{ID: 1, Copies: 3}
	striped := func(m int) placement.Volume {
		return placement.Volume{ID: 1, Copies: 3, EC: erasure.Layout{K: 2, M: m}}
	}
	for name, c := range map[string]struct {
		volume   placement.Volume
		silent   silence
		patience time.Duration
		want     []ids.Node
	}{
		"two copies remain":          {plain, silence{1: 4 * minute}, 5 * minute, nil},
		"the patience is over":       {plain, silence{1: 6 * minute}, 5 * minute, []ids.Node{1}},
		"no patience":                {plain, silence{1: 2 * minute}, 0, []ids.Node{1}},
		"a second node is silent":    {plain, silence{1: 2 * minute, 2: minute / 2}, 5 * minute, []ids.Node{1}},
		"one copy remains":           {placement.Volume{ID: 1, Copies: 2}, silence{1: 2 * minute}, 5 * minute, []ids.Node{1}},
		"a spare shard remains":      {striped(2), silence{1: 4 * minute}, 5 * minute, nil},
		"no spare shard remains":     {striped(1), silence{1: 2 * minute}, 5 * minute, []ids.Node{1}},
		"in maintenance":             {plain, silence{4: 60 * minute}, 5 * minute, nil},
		"another fails meanwhile":    {plain, silence{4: 60 * minute, 1: 2 * minute}, 5 * minute, []ids.Node{1}},
		"a repair may be unfinished": {plain, silence{5: 60 * minute, 1: 2 * minute}, 5 * minute, []ids.Node{1, 5}},
		"a new leader counts again":  {plain, silence{5: time.Second}, 5 * minute, []ids.Node{5}},
	} {
		table := placement.Table{Copies: 3, Volumes: []placement.Volume{c.volume}}
		for n := range ids.Node(5) {
			table.Nodes = append(table.Nodes, placement.Node{ID: n + 1, Weight: 1, Away: n+1 == 5})
		}
		if got := slices.Sorted(maps.Keys(absent(placement.NewMap(table), c.silent, func(n ids.Node) bool { return n >= 4 }, minute, c.patience))); !slices.Equal(got, c.want) {
			t.Errorf("%s: blocks leave %v, want %v", name, got, c.want)
		}
	}
}

func TestPlanOnlyOnChange(t *testing.T) {
	inputs := func() planInputs {
		return planInputs{7, []placement.Disk{{ID: 1, Size: 1000}, {ID: 2, Size: 1000}}, 3, []placement.Volume{{ID: 1, Copies: 2}}, false}
	}
	for name, change := range map[string]func(*planInputs){
		"":        func(in *planInputs) { in.disks[0].Size += 10 },
		"size":    func(in *planInputs) { in.disks[0].Size -= 100 },
		"away":    func(in *planInputs) { in.disks[1].Away = true },
		"domain":  func(in *planInputs) { in.disks[1].Domain = "rack" },
		"member":  func(in *planInputs) { in.disks = in.disks[:1] },
		"loading": func(in *planInputs) { in.loading = true },
		"table":   func(in *planInputs) { in.table++ },
		"copies":  func(in *planInputs) { in.copies++ },
		"volume":  func(in *planInputs) { in.volumes[0].Copies++ },
	} {
		in := inputs()
		if change(&in); inputs().like(in) != (name == "") {
			t.Errorf("change %q: skipped is %v", name, name != "")
		}
	}
}
