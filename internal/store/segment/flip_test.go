package segment

import (
	"bytes"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// flipIn flips a bit of a file in memory, durably.
func flipIn(t *testing.T, m *disk.Mem, path string, off int64) {
	t.Helper()
	f, err := disk.OpenReadWrite(m, path)
	if err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, off); err != nil {
		t.Fatalf("%s at %d: %v", path, off, err)
	}
	b[0] ^= 1 << (off % 8)
	if _, err := f.WriteAt(b, off); err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
}

// A bit of a segment's header, a record's header or an index file is flipped, before the store is opened or
// while it is in use; then blocks are dropped and it is cleaned. At most the block of that record is lost, at
// once or at a later start, and nothing is ever returned that was not put.
func TestFlippedBits(t *testing.T) {
	cfg := Config{Dir: "/s", SegmentSize: minSegment}
	m := disk.NewMem()
	cfg.FS = m
	s := open(t, cfg)
	all := fill(t, s, 30, 15_000) // four to a segment
	s.Close()
	s = open(t, cfg)
	last := block(30, 15_000)
	put(t, s, last)
	all = append(all, last)
	wasAt := func(i int) (string, int64) {
		e := s.at(all[i].Name)
		return s.segmentPath(e.segment), int64(e.off)
	}
	type place struct {
		path string
		off  int64
		hits int // the block that may be lost; -1: none
	}
	var places []place
	for _, i := range []int{0, 9, 15, 29, 30} { // in the first segment, in the middle, in the last
		path, at := wasAt(i)
		for off := int64(i % 7); off < headerBytes; off += 7 { // others in each
			places = append(places, place{path, off, -1}, place{path, headerCopy + off, -1})
		}
		for off := int64(i % 5); off < recordSize; off += 5 {
			places = append(places, place{path, at + off, i})
		}
		idx := path[:len(path)-len(filepath.Ext(path))] + ".idx"
		st, err := m.Stat(idx)
		if err != nil {
			continue // the last one has none
		}
		for off := int64(i); off < st.Size(); off += 31 {
			places = append(places, place{idx, off, -1})
		}
	}
	keep := func(i int) bool { return i%3 == 0 }
	moved, lost := int64(0), 0
	for k, p := range places {
		for _, used := range []bool{false, true} {
			what := fmt.Sprintf("%s at %d, in use: %v", p.path, p.off, used)
			d := m.Clone()
			if k%2 == 0 && p.hits >= 0 { // then the record's header counts
				for i := range all {
					if path, _ := wasAt(i); path == p.path {
						_ = d.Remove(path[:len(path)-len(filepath.Ext(path))] + ".idx")
					}
				}
			}
			cfg.FS = d
			if !used {
				flipIn(t, d, p.path, p.off)
			}
			s, err := Open(cfg)
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			if used {
				flipIn(t, d, p.path, p.off)
			}
			check := func(s *Store, when string) {
				t.Helper()
				for i, b := range all {
					got, err := s.Get(b.Name, nil)
					switch {
					case err == nil && !bytes.Equal(got, b.Data):
						t.Fatalf("%s, %s: wrong bytes of block %d", what, when, i)
					case err == nil:
					case !errs.Has(err, errs.NotFound) && !errs.Has(err, errs.Corrupt):
						t.Fatalf("%s, %s: block %d: %v", what, when, i, err)
					case keep(i) && i != p.hits:
						t.Fatalf("%s, %s: block %d is lost: %v", what, when, i, err)
					case keep(i):
						lost++
					}
				}
			}
			check(s, "at first")
			drop(s, all, keep)
			clean(t, s)
			moved += s.Stats().Moved
			check(s, "when it was cleaned")
			more := block(100, 15_000)
			put(t, s, more)
			for start := range 2 { // the process is killed, and then the power fails
				if d = d.Clone(); start > 0 {
					d = d.Crash(uint64(k))
				}
				cfg.FS = d
				if s, err = Open(cfg); err != nil {
					t.Fatalf("%s, start %d: %v", what, start, err)
				}
				check(s, fmt.Sprint("start ", start))
				wantBlock(t, s, more)
			}
		}
	}
	if moved == 0 || lost == 0 {
		t.Fatalf("%d bytes were moved, %d blocks lost", moved, lost)
	}
}

// A put of a block whose copy is damaged, which nobody has noticed, does not count on that copy: whoever brings a
// file back from a backup would have nothing again.
func TestPutOverDamage(t *testing.T) {
	for _, again := range []bool{false, true} { // it was noticed, but an earlier process did
		m := disk.NewMem()
		cfg := Config{Dir: "/s", FS: m}
		s := open(t, cfg)
		b, other := block(1, 10_000), block(2, 10_000)
		put(t, s, b, other)
		flipIn(t, m, s.segmentPath(1), int64(s.at(b.Name).off)+recordSize+5000)
		if again {
			if _, err := s.Get(b.Name, nil); !errs.Has(err, errs.Corrupt) {
				t.Fatal(err)
			}
			s.Close()
			s = open(t, cfg)
		}
		if puts := s.Stats().Puts; !s.Has(b.Name) {
			t.Fatal("nothing to be counted on")
		} else if put(t, s, b, other); s.Stats().Puts != puts+1 {
			t.Errorf("%d blocks were written, want one", s.Stats().Puts-puts)
		}
		wantBlock(t, s, b)
		wantBlock(t, open(t, Config{Dir: "/s", FS: m.Crash(0)}), b)
	}
}
