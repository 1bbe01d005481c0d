package segment

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// verifier accepts the blocks that are as they were put, and counts the others.
func verifier(put []Block) (v Verifier, lost *int) {
	lost = new(int)
	return Verifier{
		Lost: func(Name) { *lost++ },
		Is: func(n Name, data []byte) bool {
			return slices.ContainsFunc(put, func(b Block) bool { return b.Name == n && string(b.Data) == string(data) })
		},
		Pace: func(int64, error) error { return nil },
	}, lost
}

// verifyAll verifies all segments.
func verifyAll(t *testing.T, s *Store, v Verifier) (sum Verified) {
	t.Helper()
	for n := s.Next(0); n != 0; n = s.Next(n + 1) {
		r, err := s.Verify(t.Context(), n, v)
		if err != nil {
			t.Fatalf("segment %d: %v", n, err)
		}
		sum.Bytes += r.Bytes
		sum.Damaged += r.Damaged
		sum.Mended += r.Mended
	}
	return sum
}

// TestVerify: a flipped bit is found wherever the store needs what it is in, and afterwards the
// store is whole, also when it is opened again.
func TestVerify(t *testing.T) {
	const size = 20_000
	record := int64(recordSize + padded(size))
	for _, c := range []struct {
		name string
		file func(*Store) string
		off  int64
		lost int // blocks that others have to give
	}{
		{"a block", func(s *Store) string { return s.segmentPath(2) }, headerSize + record + recordSize + 777, 1},
		{"a packed block", func(s *Store) string { return s.segmentPath(1) }, headerSize + recordSize + 20, 1},
		{"a record's header", func(s *Store) string { return s.segmentPath(2) }, headerSize + record + 9, 0},
		{"a segment's header", func(s *Store) string { return s.segmentPath(2) }, 20, 0},
		{"its second copy", func(s *Store) string { return s.segmentPath(2) }, headerCopy + 33, 0},
		{"a record's header in the newest segment", func(s *Store) string { return s.segmentPath(s.last) }, headerSize + 9, 0},
		{"the newest segment's header", func(s *Store) string { return s.segmentPath(s.last) }, 20, 0},
		{"an index", func(s *Store) string { return s.indexPath(2) }, 60, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg := Config{Dir: t.TempDir(), SegmentSize: minSegment}
			s := open(t, cfg)
			put := []Block{{Name{1}, bytes.Repeat([]byte("packed"), 10_000)}}
			if err := s.PutPacked(put[0].Name, put[0].Data); err != nil {
				t.Fatal(err)
			}
			for i := range 10 {
				put = append(put, block(i, size))
				if err := s.Put(put[i+1].Name, put[i+1].Data); err != nil {
					t.Fatal(err)
				}
			}
			v, lost := verifier(put)
			if r := verifyAll(t, s, v); r.Damaged != 0 || r.Bytes < 10*size {
				t.Fatalf("before anything is damaged: %+v", r)
			}
			flip(t, c.file(s), c.off)
			if r := verifyAll(t, s, v); r.Damaged != 1 || *lost != c.lost || r.Mended != 1-c.lost {
				t.Fatalf("%+v", r)
			}
			for _, b := range put {
				if err := s.Put(b.Name, b.Data); err != nil { // what is there is not written again
					t.Fatal(err)
				}
				wantBlock(t, s, b)
			}
			if r := verifyAll(t, s, v); r.Damaged != 0 {
				t.Fatalf("after it was mended: %+v", r)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			s = open(t, cfg)
			if d := s.Damage(); len(d) > 0 {
				t.Fatalf("opened again: %v", d)
			}
			for _, b := range put {
				wantBlock(t, s, b)
			}
		})
	}
}

// TestVerifyBesideClean: what moves or goes meanwhile is no damage.
func TestVerifyBesideClean(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir(), SegmentSize: minSegment})
	var put []Block
	for i := range 20 {
		put = append(put, block(i, 20_000))
		if err := s.Put(put[i].Name, put[i].Data); err != nil {
			t.Fatal(err)
		}
	}
	v, _ := verifier(put)
	cleaned := false
	v.Pace = func(int64, error) error {
		if cleaned {
			return nil
		}
		cleaned = true
		s.Sweep().Drop(func(n Name) bool { return n == put[2].Name })
		_, err := s.Clean(t.Context())
		return err
	}
	if r := verifyAll(t, s, v); r.Damaged != 0 || !cleaned {
		t.Fatalf("%+v", r)
	}
	wantBlock(t, s, put[2])
}

// unreadable is a disk that does not give the contents of one file.
type unreadable struct {
	disk.FS
	path string
}

func (d *unreadable) Open(p string, o ...vfs.OpenOption) (disk.File, error) {
	f, err := d.FS.Open(p, o...)
	if p == d.path && err == nil {
		f = unreadableFile{f}
	}
	return f, err
}

type unreadableFile struct{ disk.File }

func (unreadableFile) ReadAt([]byte, int64) (int, error) { return 0, syscall.EIO }

// TestVerifyUnreadable: blocks that the disk does not give are given up, and whoever reads is told
// each time.
func TestVerifyUnreadable(t *testing.T) {
	d := &unreadable{FS: disk.Real}
	cfg := Config{Dir: t.TempDir(), SegmentSize: minSegment, MaxOpen: 1, FS: d}
	s := open(t, cfg)
	var put []Block
	for i := range 8 {
		put = append(put, block(i, 20_000))
		if err := s.Put(put[i].Name, put[i].Data); err != nil {
			t.Fatal(err)
		}
	}
	wantBlock(t, s, put[7]) // and the first segment is not open any more
	d.path = s.segmentPath(1)
	v, lost := verifier(put)
	refusals := 0
	v.Pace = func(_ int64, err error) error {
		if errs.Has(err, errs.IO) || errors.Is(err, syscall.EIO) {
			refusals++
		}
		return nil
	}
	r := verifyAll(t, s, v)
	if *lost != 3 || r.Damaged < 3 || refusals < 3 {
		t.Fatalf("%+v, %d refusals", r, refusals)
	}
	if _, err := os.Stat(d.path); err != nil {
		t.Fatal("the disk may recover: ", err)
	}
	if again := verifyAll(t, s, v); again.Damaged != 0 {
		t.Fatalf("it is found once: %+v", again)
	}
}

func TestCheck(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir()})
	put := []Block{block(1, 5000), block(2, 5000)}
	if err := s.PutBatch(put); err != nil {
		t.Fatal(err)
	}
	flip(t, s.segmentPath(1), headerSize+recordSize+100)
	v, _ := verifier(put)
	for i, want := range []errs.Class{errs.Corrupt, 0, errs.NotFound} {
		if err := s.Check(put[i%2].Name, v.Is); errs.ClassOf(err) != want {
			t.Errorf("check %d: %v", i, err)
		}
	}
}

func TestNote(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	s := open(t, cfg)
	if b := s.Note(); b != nil {
		t.Fatalf("%q", b)
	}
	if err := errors.Join(s.SetNote([]byte("here")), s.Close()); err != nil {
		t.Fatal(err)
	}
	if b := open(t, cfg).Note(); string(b) != "here" {
		t.Fatalf("%q", b)
	}
}

// What is read wrong once, and right the next time, is not damaged: the only good copy may be here.
func TestVerifyReadsTwice(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir()})
	b := block(1, 20_000)
	if err := s.PutBatch([]Block{b}); err != nil {
		t.Fatal(err)
	}
	v, lost := verifier([]Block{b})
	is, reads := v.Is, 0
	v.Is = func(n Name, data []byte) bool { reads++; return reads > 1 && is(n, data) }
	if r := verifyAll(t, s, v); r.Damaged != 0 || *lost != 0 || reads != 2 || !s.Has(b.Name) {
		t.Errorf("%+v, %d lost after %d reads", r, *lost, reads)
	}
}
