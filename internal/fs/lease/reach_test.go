package lease

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/ids"
)

// Whatever a session is given, the reach made step by step covers it, and so does the
// one made from the table; both stay short.
func TestReachCoversAllLeases(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		tab, told := New(), Reach{}
		top := rapid.SampledFrom([]uint64{100, 1 << 14, 1 << 40}).Draw(t, "top")
		modes := map[ids.Inode]Mode{}
		for i := range rapid.IntRange(1, 600).Draw(t, "n") {
			ino := ids.Inode(rapid.Uint64Range(1, top).Draw(t, "ino"))
			m := rapid.SampledFrom([]Mode{0, Read, Write}).Draw(t, "mode")
			if m == 0 {
				tab.NoteOpen(1, ino)
			} else {
				tab.Acquire(0, 1, ino, m, uint64(i))
			}
			told = told.With(ino, m, ids.Inode(top))
			modes[ino] = max(modes[ino], m)
		}
		for what, r := range map[string]Reach{"told": told, "of the table": tab.Reach(1)} {
			for ino, m := range modes {
				if !r.Covers(ino, m) || !r.Bars(ino, Write) || m == Write && !r.Bars(ino, Read) {
					t.Fatalf("%s: inode %d, %v, is not in %+v", what, ino, m, r)
				}
			}
			if len(r.Read.Parts) > MaxRanges || len(r.Write.Parts) > MaxRanges {
				t.Fatalf("%s: %d and %d ranges", what, len(r.Read.Parts), len(r.Write.Parts))
			}
		}
		if r := tab.Reach(2); r.Size() != 0 {
			t.Fatalf("%+v of a session without leases", r)
		}
	})
}

// What is far from all that was given is outside; leases for reading bar no readers.
func TestReachLeavesTheRest(t *testing.T) {
	r := Reach{}.With(5, Read, 9999).With(1000, Write, 9999)
	for _, c := range []struct {
		ino         ids.Inode
		read, write bool
	}{{5, false, true}, {1000, true, true}, {500, false, false}, {2000, false, false}} {
		if r.Bars(c.ino, Read) != c.read || r.Bars(c.ino, Write) != c.write {
			t.Errorf("inode %d: %v %v", c.ino, r.Bars(c.ino, Read), r.Bars(c.ino, Write))
		}
	}
}

// Numbers that nobody has used yet are left to others, however many were used before.
func TestReachEndsAtTheNewest(t *testing.T) {
	var r Reach
	for ino := ids.Inode(1); ino < 5000; ino++ {
		r = r.With(ino, Write, ino+1)
	}
	if r.Bars(5000+64, Write) {
		t.Errorf("%+v", r)
	}
}

// Who goes through many files in the order of their numbers, or in none, has the
// others told seldom.
func TestReachGrowsSeldom(t *testing.T) {
	const files = 1 << 20
	for _, c := range []struct {
		order string
		ino   func(i uint64) uint64
		most  int
	}{
		{"rising", func(i uint64) uint64 { return i }, 50},
		{"scattered", func(i uint64) uint64 { return i * 0x9e3779b1 % files }, 1000},
	} {
		var r Reach
		steps := 0
		for i := range uint64(files) {
			if ino := ids.Inode(c.ino(i)); !r.Covers(ino, Read) {
				r = r.With(ino, Read, files)
				steps++
			}
		}
		t.Logf("%s: %d steps for %d files", c.order, steps, files)
		if steps > c.most {
			t.Errorf("%s: more than %d", c.order, c.most)
		}
	}
}
