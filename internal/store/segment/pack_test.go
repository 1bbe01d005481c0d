package segment

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// words is text of n bytes that can be packed to a part of it.
func words(seed, n int) []byte {
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	b := make([]byte, 0, n+20)
	for len(b) < n {
		b = append(b, []string{"machine ", "file ", "process ", "of ", "many ", "one ", "the "}[r.IntN(7)]...)
	}
	return b[:n]
}

// A packed block takes less room and reads as it was: at once, after it was moved, and after a restart with its
// index file and without. What cannot be packed is kept as it is.
func TestPacked(t *testing.T) {
	dir := t.TempDir()
	s := open(t, Config{Dir: dir, SegmentSize: 1 << 20})
	blocks := map[Name][]byte{}
	for i := range 40 {
		n, data := Name{byte(i)}, words(i, 1+i*i*600)
		if i%8 == 7 {
			data = block(i, len(data)).Data
		}
		blocks[n] = data
		if err := s.PutPacked(n, data); err != nil {
			t.Fatal(err)
		}
	}
	check := func(what string) {
		t.Helper()
		small, large := make([]byte, 0, 10), make([]byte, 0, MaxData)
		for n, want := range blocks {
			for _, get := range []func(Name, []byte) ([]byte, error){s.Get, s.GetUnverified} {
				for _, buf := range [][]byte{nil, small, large} {
					if got, err := get(n, buf); err != nil || !bytes.Equal(got, want) {
						t.Fatalf("%s: block %d: %d bytes of %d, %v", what, n[0], len(got), len(want), err)
					}
				}
			}
		}
	}
	check("at once")
	size := 0
	for _, b := range blocks {
		size += len(b)
	}
	if st := s.Stats(); st.Bytes > int64(size)/2 {
		t.Errorf("%d bytes take %d", size, st.Bytes)
	}

	sweep := s.Sweep()
	for i := range 40 {
		if i%3 != 0 {
			delete(blocks, Name{byte(i)})
		}
	}
	sweep.Drop(func(n Name) bool { return blocks[n] != nil })
	if _, err := s.Clean(context.Background()); err != nil {
		t.Fatal(err)
	}
	if s.Stats().Moved == 0 {
		t.Error("nothing was moved")
	}
	check("after cleaning")
	for _, index := range []bool{true, false} {
		last := s.Stats().Segments
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		for i := uint32(1); i <= last && !index; i++ {
			os.Remove(s.indexPath(i))
		}
		s = open(t, Config{Dir: dir, SegmentSize: 1 << 20})
		check("after a restart")
	}
}

// What is damaged in a packed block is found, whether its checksum is looked at or not.
func TestPackedDamage(t *testing.T) {
	for at := range 30 {
		s := open(t, Config{Dir: t.TempDir()})
		data := words(1, 100_000)
		if err := s.PutPacked(Name{1}, data); err != nil {
			t.Fatal(err)
		}
		e := s.at(Name{1})
		off := int64(e.off) + recordSize + int64(e.len.bytes())*int64(at)/30
		f, err := os.OpenFile(s.segmentPath(1), os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		var b [1]byte
		f.ReadAt(b[:], off)
		b[0] ^= 0x10
		f.WriteAt(b[:], off)
		f.Close()
		if got, err := s.GetUnverified(Name{1}, nil); err == nil && bytes.Equal(got, data) {
			t.Errorf("a flipped bit in part %d changes nothing", at)
		}
		if _, err := s.Get(Name{1}, nil); !errs.Has(err, errs.Corrupt) && !errs.Has(err, errs.NotFound) {
			t.Errorf("part %d: %v", at, err)
		}
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(pack(words(1, 1000)))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		if data, err := unpack(b, nil); err == nil && len(data) > MaxData {
			t.Errorf("%d bytes", len(data))
		}
	})
}
