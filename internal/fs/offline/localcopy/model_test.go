package localcopy

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"
)

// trial is one seeded run.
type trial struct {
	*rand.Rand
	t       *testing.T
	cluster *peer
}

// seeds runs a test with many seeds. -run selects one.
func seeds(t *testing.T, run func(*trial)) {
	someSeeds(t, testenv.Pick(15, 100, 10_000), run)
}

func someSeeds(t *testing.T, count int, run func(*trial)) {
	for seed := 0; seed < count && !t.Failed(); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { run(&trial{rand.New(rand.NewPCG(uint64(seed), 0)), t, newVolume(t).peer()}) })
	}
}

func (r *trial) work(s side, names []string, ops int, kinds ...model.Kind) {
	for range ops {
		tree := s.tree()
		op := model.Draw(r.Rand, tree, names, kinds...)
		r.t.Logf("%T %v", s, op)
		perform(r.t, s, tree, op)
	}
}

// laptop returns one whose clock may be a day off.
func (r *trial) laptop() *laptop {
	l := r.cluster.laptop()
	l.skew = time.Duration(r.IntN(3)-1) * 24 * time.Hour
	return l
}

// interrupt makes passes that fail at a random step, some by a power loss.
func (r *trial) interrupt(l *laptop) {
	for range r.IntN(4) {
		must(r.t, l.Sync())
		var mu sync.Mutex
		var image *disk.Mem
		at, seed := []string{"read", "begin", "reserve", "commit", "reply", "reply"}[r.IntN(6)], r.Uint64()
		skip := r.IntN(40)
		l.link.fault = func(step string) error {
			mu.Lock()
			defer mu.Unlock()
			if skip--; image == nil && (step != at || step == "read" && skip > 0) {
				return nil
			}
			if image == nil {
				image = l.disk.Crash(seed)
			}
			return errs.Unavailable.Err()
		}
		r.t.Logf("interrupted at %s: %v", at, l.Reintegrator.Run(r.t.Context(), true))
		if l.link.fault = nil; image != nil && r.IntN(2) == 0 {
			l.reboot(image)
		}
		l.sweep()
	}
}

func (l *laptop) conflicts() (list []model.Conflict) {
	for _, c := range l.Conflicts.List() {
		list = append(list, model.Conflict{Path: c.Path, Copy: c.Copy})
	}
	return list
}

func TestRandomPartitions(t *testing.T) {
	seeds(t, func(r *trial) {
		r.work(r.cluster, model.Names, 5+r.IntN(20))
		r.partition()
	})
}

// Both sides mostly move and remove the directories of a well-filled tree.
func TestRandomReorganisations(t *testing.T) {
	seeds(t, func(r *trial) {
		r.work(r.cluster, model.Names, 8, model.Mkdir)
		r.work(r.cluster, model.Names, 10, model.Write)
		r.partition(model.Rename, model.Rename, model.Rename, model.Remove, model.Remove, model.Write)
	})
}

// partition lets both sides work apart, and checks the merge.
func (r *trial) partition(kinds ...model.Kind) {
	l := r.laptop()
	m := model.Merge{Base: r.cluster.tree()}
	l.Disconnect()
	r.work(l, model.Names, 1+r.IntN(12), kinds...)
	r.work(r.cluster, model.Names, 1+r.IntN(12), kinds...)
	m.Laptop, m.Cluster = l.tree(), r.cluster.tree()
	if r.IntN(2) == 0 {
		_, _, err := l.Hoard.Refresh(r.t.Context(), 1, l.limit)
		must(r.t, err)
	}
	r.interrupt(l)
	l.comeHome()
	m.Merged, m.Conflicts = r.cluster.tree(), l.conflicts()
	must(r.t, m.Check())
}

// The link fails with changes in flight, and again during reintegration, while the cluster works on other names. The
// laptop must never conflict with itself.
func TestRandomFlapping(t *testing.T) {
	others := []string{"x", "y", "z"}
	only := func(tree model.Tree, names []string) model.Tree {
		maps.DeleteFunc(tree, func(p string, _ model.File) bool {
			return slices.Contains(others, path.Base(p)) != slices.Equal(names, others)
		})
		return tree
	}
	seeds(t, func(r *trial) {
		r.work(r.cluster, model.Names, r.IntN(15))
		l := r.laptop()
		for range 2 {
			must(r.t, l.Follower.Flush(r.t.Context()))
			r.work(l, model.Names, r.IntN(4))
			now, durable := l.Follower.BeginFlush(), len(l.link.log)
			r.work(l, model.Names, r.IntN(6))
			l.Follower.Confirm(now)
			l.sweep()
			l.Disconnect()
			durable = max(durable, l.link.flushed)
			lost := r.IntN(len(l.link.log) - durable + 1)
			r.t.Logf("disconnected, losing %d", lost)
			l.link.rewind(len(l.link.log) - lost)
			r.cluster.Reserve(r.t.Context(), 100) // the volume never reuses the numbers of a lost session
			r.work(l, model.Names, r.IntN(5))
			r.work(r.cluster, others, r.IntN(4))
			mine, theirs := only(l.tree(), model.Names), only(r.cluster.tree(), others)
			r.interrupt(l)
			must(r.t, model.Equal(mine, only(l.tree(), model.Names)))
			r.work(l, model.Names, r.IntN(5))
			mine = only(l.tree(), model.Names)
			l.comeHome()
			if c := l.Conflicts.List(); len(c) > 0 {
				r.t.Fatalf("conflicts: %+v", c)
			}
			must(r.t, model.Equal(mine, only(r.cluster.tree(), model.Names)))
			must(r.t, model.Equal(theirs, only(r.cluster.tree(), others)))
		}
	})
}

// Two laptops of one user and the cluster all work while the laptops reintegrate and fetch. Content may vanish only if
// somebody saw it and then overwrote or removed it.
func TestRandomWorkDuringReintegration(t *testing.T) {
	seeds(t, func(r *trial) {
		r.work(r.cluster, model.Names, 5+r.IntN(15))
		laptops := []*laptop{r.laptop(), r.laptop()}
		sides, owed := []side{r.cluster, laptops[0], laptops[1]}, r.cluster.tree().Contents()
		work := func() {
			i := r.IntN(len(sides))
			tree := sides[i].tree()
			op := model.Draw(r.Rand, tree, model.Names)
			for p, f := range tree {
				if f.Data == uncached && (strings.HasPrefix(p, op.Path) || strings.HasPrefix(op.Path, p) || strings.HasPrefix(op.To, p)) {
					return
				}
			}
			r.t.Logf("side %d: %v", i, op)
			perform(r.t, sides[i], tree, op)
			before, after := tree.Contents(), sides[i].tree().Contents()
			maps.DeleteFunc(owed, func(data string, _ int) bool { return after[data] < before[data] })
			for data := range after {
				if strings.HasSuffix(data, op.Data) { // anything else that is new has come from a parallel fetch
					owed[data] = 1
				}
			}
		}
		for _, l := range laptops {
			l.Disconnect()
		}
		for range 5 {
			for range r.IntN(8) {
				work()
			}
			i := r.IntN(2)
			l := laptops[i]
			var mu sync.Mutex
			l.link.fault = func(step string) error {
				mu.Lock()
				defer mu.Unlock()
				if step == "read" && r.IntN(30) == 0 || step != "read" && r.IntN(3) == 0 {
					r.t.Log("during", step)
					work()
					l.sweep()
				}
				return nil
			}
			r.t.Logf("side %d reintegrates", i+1)
			r.t.Log("done:", l.Reintegrator.Run(r.t.Context(), true))
			if r.IntN(2) == 0 {
				_, _, err := l.Hoard.Refresh(r.t.Context(), 1, l.limit)
				must(r.t, err)
				r.t.Log("fetched")
			}
			l.link.fault = nil
		}
		for _, l := range laptops {
			l.comeHome()
		}
		merged := r.cluster.tree()
		for data := range owed {
			if merged.Contents()[data] == 0 {
				r.t.Errorf("content %s was lost:\n%v", data, merged)
			}
		}
	})
}
