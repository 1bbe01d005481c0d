package meta

import (
	"fmt"
	"math/rand"
	"reflect"
	"testing"
)

// No snapshot that differs from the present passes for unchanged, whichever snapshots are dropped in between.
func TestLastChanged(t *testing.T) {
	unchanged := 0
	for seed := range int64(4) {
		r := newReplica(t)
		g := &gen{Rand: rand.New(rand.NewSource(seed)), session: r.session, maxIno: 10}
		images := map[string]image{}
		for i := range 80 {
			switch all := must1(r.view().Snapshots()); {
			case g.Intn(3) == 0:
				name := fmt.Sprint("s", i)
				images[name] = see(t, r.view())
				if s := r.snapshot(name); s.ID <= must1(r.view().LastChanged()) {
					t.Fatalf("seed %d: a new snapshot counts as changed", seed)
				}
			case g.Intn(3) == 0 && len(all) > 0:
				r.dropAll(all[g.Intn(len(all))].Name)
			default:
				cmd := g.command(r.index)
				if r.apply(cmd); cmd.End != 0 {
					g.session, g.seq = r.open(1, uint64(100+i)), 0
				}
			}
			last, now := must1(r.view().LastChanged()), see(t, r.view())
			for _, s := range must1(r.view().Snapshots()) {
				if s.ID <= last {
					continue
				}
				if unchanged++; !reflect.DeepEqual(images[s.Name].inodes, now.inodes) { // the usage also counts files without names
					t.Fatalf("seed %d, step %d: %s passes for unchanged", seed, i, s.Name)
				}
			}
		}
		r.close()
	}
	if unchanged == 0 {
		t.Error("nothing was compared")
	}
}
