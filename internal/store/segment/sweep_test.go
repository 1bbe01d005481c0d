package segment

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

func put(t testing.TB, s *Store, blocks ...Block) {
	t.Helper()
	if err := s.PutBatch(blocks); err != nil {
		t.Fatal(err)
	}
}

func wantGone(t testing.TB, s *Store, b Block) {
	t.Helper()
	if _, err := s.Get(b.Name, nil); !errs.Has(err, errs.NotFound) || s.Has(b.Name) || s.Claim(b.Name) {
		t.Fatalf("get %s, which was dropped: %v", short(b.Name), err)
	}
}

// Drop offers the sweep all blocks that are not needed, and ends it.
func (w *Sweep) Drop(needed func(Name) bool) (blocks int, bytes int64) {
	defer w.End()
	_ = w.store.walk(func(places []place) error {
		n, size, err := w.DropNames(slices.DeleteFunc(namesOf(places), needed))
		blocks, bytes = blocks+n, bytes+size
		return err
	})
	return blocks, bytes
}

func none(Name) bool { return false }

func TestSweep(t *testing.T) {
	s := open(t, Config{Dir: "/s", FS: disk.NewMem()})
	var all []Block
	for i := range 6 {
		all = append(all, block(i, 100+i))
	}
	put(t, s, all[:5]...)
	w := s.Sweep()
	put(t, s, all[1])          // there already
	put(t, s, all[2], all[5])  // one there, one new
	if !s.Claim(all[3].Name) { // the fourth is needed, the first and fifth are not
		t.Fatal("a block that is there cannot be claimed")
	}
	needed := func(n Name) bool { return n == all[4].Name }
	if n, size := w.Drop(needed); n != 1 || size != 100 {
		t.Fatalf("dropped %d blocks, %d bytes", n, size)
	}
	wantGone(t, s, all[0])
	for _, b := range all[1:] {
		wantBlock(t, s, b)
	}
	if st := s.Stats(); st.Blocks != 5 || st.Bytes != 101+102+103+104+105 {
		t.Fatalf("stats %+v", st)
	}
	if n, _ := w.Drop(none); n != 0 {
		t.Fatalf("a sweep that was over dropped %d", n)
	}
	put(t, s, all[0]) // is written anew
	wantBlock(t, s, all[0])

	// A second sweep replaces the first, also while that one drops.
	w = s.Sweep()
	second := s.Sweep()
	if n, _ := w.Drop(none); n != 0 {
		t.Fatalf("a sweep that was replaced dropped %d", n)
	}
	var third *Sweep
	n, _ := second.Drop(func(Name) bool {
		if third == nil {
			third = s.Sweep()
		}
		return false
	})
	if n != 0 {
		t.Fatalf("a sweep dropped %d after it was replaced", n)
	}
	if n, _ := third.Drop(none); n != 6 || s.Stats().Bytes != 0 {
		t.Fatalf("dropped %d of 6, %+v", n, s.Stats())
	}
}

// Sweeps that find nothing needed run all the time: a put that returns within a
// sweep outlives it.
func TestSweepDropsNothingThatWasPut(t *testing.T) {
	s := open(t, Config{Dir: "/s", FS: disk.NewMem(), SegmentSize: 2 << 20})
	var began, ended atomic.Int64    // sweeps
	var dropped, within atomic.Int64 // blocks; those that were put and looked at within one sweep
	enough := func() bool { return t.Failed() || dropped.Load() > 1000 && within.Load() > 1000 }
	var all sync.WaitGroup
	all.Go(func() {
		for !enough() {
			w := s.Sweep()
			began.Add(1)
			n, _ := w.Drop(func(Name) bool { runtime.Gosched(); return false })
			dropped.Add(int64(n))
			ended.Add(1)
		}
	})
	for p := range 4 {
		all.Go(func() {
			r := rand.New(rand.NewPCG(uint64(p), 1))
			for !enough() {
				batch := []Block{block(r.IntN(40), 50), block(r.IntN(40), 50)}
				before := began.Load()
				if err := s.PutBatch(batch); err != nil {
					t.Error(err)
					return
				}
				for _, b := range batch {
					there := s.Has(b.Name)
					if began.Load() != before || ended.Load() != before-1 {
						continue
					}
					within.Add(1)
					if !there {
						t.Errorf("%s was put in a sweep and dropped by it", short(b.Name))
					}
				}
			}
		})
	}
	all.Wait()
}

// A put has found one block there and is writing another while a sweep begins and
// ends: both are there when it returns.
func TestSweepWithinPut(t *testing.T) {
	there, missing := block(1, 100), block(2, 200)
	story := func(at int64) int64 {
		d := disk.NewFailing(disk.NewMem(), disk.Fault{})
		s := open(t, Config{Dir: "/s", FS: d})
		put(t, s, there)
		d.Set(disk.Fault{At: at, Do: func() { s.Sweep().Drop(none) }})
		put(t, s, there, missing)
		wantBlock(t, s, there)
		wantBlock(t, s, missing)
		return d.Count()
	}
	for k := range story(0) {
		story(k + 1)
	}
}
