package segment

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// isTestBlock stands in for the hash, which the names of the tests' blocks are not.
func isTestBlock(name Name, data []byte) (is bool) {
	for _, b := range blocks.Range {
		is = is || b.(Block).Name == name && bytes.Equal(b.(Block).Data, data)
	}
	return is
}

func wantRange(t testing.TB, s *Store, b Block, from, n int) {
	t.Helper()
	got := make([]byte, n)
	if size, err := s.ReadRange(b.Name, from, got); err != nil || size != len(b.Data) || !bytes.Equal(got, b.Data[from:from+n]) {
		t.Fatalf("%d bytes from %d of %d: size %d, %v", n, from, len(b.Data), size, err)
	}
}

func rangeError(s *Store, name Name, from, n int) error {
	_, err := s.ReadRange(name, from, make([]byte, n))
	return err
}

func fileBytes(t *testing.T, m *disk.Mem, path string) []byte {
	t.Helper()
	f, err := m.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	b, err := io.ReadAll(f)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestReadRange(t *testing.T) {
	m, r := disk.NewMem(), rand.New(rand.NewPCG(1, 2))
	cfg := Config{Dir: "/s", FS: m, SegmentSize: 2 << 20}
	s := open(t, cfg)
	var all []Block
	for i, size := range []int{1, 60, 61, 4095, 4096, 4097, 100_000, MaxData - 1, MaxData, MaxData} {
		all = append(all, block(i, size))
	}
	put(t, s, all...)
	cfg.FS = m.Crash(0)
	for _, s := range []*Store{s, open(t, cfg)} {
		for _, b := range all {
			wantBlock(t, s, b)
			wantRange(t, s, b, 0, len(b.Data))
			for range 20 {
				from := r.IntN(len(b.Data))
				wantRange(t, s, b, from, r.IntN(min(len(b.Data)-from, 20_000)+1))
			}
			if err := rangeError(s, b.Name, len(b.Data), 1); !errs.Has(err, errs.Invalid) {
				t.Fatalf("beyond the end: %v", err)
			}
		}
	}
	if err := rangeError(s, Name{1}, 0, 1); !errs.Has(err, errs.NotFound) {
		t.Fatalf("an absent block: %v", err)
	}
	if err := s.PutPacked(Name{1}, make([]byte, 50_000)); err != nil {
		t.Fatal(err)
	}
	if err := rangeError(s, Name{1}, 0, 1); !errors.Is(err, ErrPacked) {
		t.Fatalf("a compressed block: %v", err)
	}
}

// A store holds both kinds of records, and cleaning gives the old ones page checksums.
func TestOldAndPagedRecords(t *testing.T) {
	m := disk.NewMem()
	cfg := Config{Dir: "/s", FS: m, SegmentSize: minSegment, Unpaged: true, Matches: isTestBlock}
	s := open(t, cfg)
	all := fill(t, s, 30, 15_000)
	drop(s, all, func(i int) bool { return i%2 == 0 })
	if clean(t, s); s.Stats().Moved == 0 {
		t.Fatal("nothing was copied")
	}
	files, _ := m.List("/s")
	for _, name := range files {
		if ext := filepath.Ext(name); ext == ".seg" || ext == ".idx" {
			if v := fileBytes(t, m, "/s/"+name)[8]; v != versionPacked {
				t.Fatalf("%s has version %d", name, v)
			}
		}
	}
	for i := 0; i < len(all); i += 2 {
		if err := rangeError(s, all[i].Name, 0, 1); !errors.Is(err, ErrNoTable) {
			t.Fatalf("block %d: %v", i, err)
		}
	}
	if damaged, err := s.RestoreTable(all[0].Name, all[0].Data); damaged || err != nil {
		t.Fatal(damaged, err)
	}
	wantRange(t, s, all[0], 5000, 100)

	s.Close()
	cfg.Unpaged = false
	s = open(t, cfg)
	fresh := block(100, 100) // it would fit into the active segment
	put(t, s, fresh)
	if v := fileBytes(t, m, s.segmentPath(s.at(fresh.Name).segment))[8]; v != versionPaged {
		t.Fatalf("a paged record is in a segment of version %d", v)
	}
	s.Close()
	s = open(t, cfg)
	wantRange(t, s, fresh, 1, 99)
	wantBlock(t, s, all[2])
	if _, err := s.vacate(t.Context(), s.at(all[2].Name).segment); err != nil {
		t.Fatal(err)
	}
	wantRange(t, s, all[2], 9000, 6000)
}

func TestFlippedPage(t *testing.T) {
	m := disk.NewMem()
	s := open(t, Config{Dir: "/s", FS: m, Matches: isTestBlock})
	b := block(1, 20_000)
	put(t, s, b)
	flipIn(t, m, s.segmentPath(1), int64(s.at(b.Name).off)+recordSize+5000)
	if err := rangeError(s, b.Name, 8000, 10); !errs.Has(err, errs.Corrupt) {
		t.Fatal(err)
	}
	wantRange(t, s, b, 0, 4096)
	wantRange(t, s, b, 8192, 100)
}

// The block may be the only copy, so damage to its page checksums must not cost it.
func TestFlippedPageChecksum(t *testing.T) {
	b, later := block(1, 20_000), block(2, 20_000)
	for name, mend := range map[string]func(*Store) (bool, error){
		"a read": func(s *Store) (bool, error) { return s.RestoreTable(b.Name, b.Data) },
		"the scrub": func(s *Store) (bool, error) {
			r, err := s.Verify(t.Context(), 1, Verifier{Is: func(Name, []byte) bool { return true }, Pace: func(int64, error) error { return nil }})
			return r.Damaged == 1 && r.Mended == 1, err
		},
	} {
		m := disk.NewMem()
		s := open(t, Config{Dir: "/s", FS: m, Matches: isTestBlock})
		put(t, s, b)
		put(t, s, later)
		if found, err := mend(s); found || err != nil {
			t.Fatalf("%s found damage in a good record: %v", name, err)
		}
		flipIn(t, m, s.segmentPath(1), s.at(b.Name).tableOff()+5)
		m = m.Crash(0)
		s = open(t, Config{Dir: "/s", FS: m, Matches: isTestBlock})
		if err := rangeError(s, b.Name, 4096, 10); !errs.Has(err, errs.Corrupt) {
			t.Fatalf("before %s: %v", name, err)
		}
		wantBlock(t, s, b)
		if found, err := mend(s); !found || err != nil {
			t.Fatalf("%s missed the damage: %v", name, err)
		}
		wantRange(t, open(t, Config{Dir: "/s", FS: m.Crash(0)}), b, 0, len(b.Data))
	}
}

func TestTornPageChecksums(t *testing.T) {
	m := disk.NewMem()
	s := open(t, Config{Dir: "/s", FS: m, Matches: isTestBlock})
	b := block(1, 20_000)
	put(t, s, b)
	flipIn(t, m, s.segmentPath(1), s.at(b.Name).tableOff()+5)
	s = open(t, Config{Dir: "/s", FS: m.Crash(0)})
	if wantRange(t, s, b, 0, len(b.Data)); len(s.Damage()) > 0 {
		t.Fatalf("a crash was taken for damage: %v", s.Damage())
	}
}

// A record without page checksums may have been wrong since its put, which each read of the whole block would notice.
func TestCleaningDoesNotVouchForWrongBytes(t *testing.T) {
	m := disk.NewMem()
	s := open(t, Config{Dir: "/s", FS: m, Unpaged: true})
	good, wrong := block(1, 20_000), Block{block(2, 20_000).Name, block(3, 20_000).Data}
	put(t, s, good, wrong)
	s.Close()
	s = open(t, Config{Dir: "/s", FS: m, Matches: isTestBlock})
	if _, err := s.move(t.Context(), []place{{good.Name, s.at(good.Name)}, {wrong.Name, s.at(wrong.Name)}}); err != nil {
		t.Fatal(err)
	}
	wantRange(t, s, good, 5000, 10)
	if err := rangeError(s, wrong.Name, 0, 10); !errors.Is(err, ErrNoTable) {
		t.Fatalf("a range of a wrong block: %v", err)
	}
}

func TestWrongIndexEntry(t *testing.T) {
	s := open(t, Config{Dir: "/s", FS: disk.NewMem(), Matches: isTestBlock})
	a, b := block(1, 20_000), block(2, 20_000)
	put(t, s, a, b)
	ea, eb := s.at(a.Name), s.at(b.Name)
	s.mu.Lock()
	s.enter(a.Name, ea, eb)
	s.mu.Unlock()
	if err := rangeError(s, a.Name, 0, 10); !errs.Has(err, errs.Corrupt) {
		t.Fatal(err)
	}
	if _, err := s.move(t.Context(), []place{{a.Name, eb}}); err != nil {
		t.Fatal(err)
	}
	if err := rangeError(s, a.Name, 0, 10); !errors.Is(err, ErrNoTable) {
		t.Fatalf("cleaning has vouched for another block's bytes: %v", err)
	}
}

func TestGoldenPaged(t *testing.T) {
	id, data := storeID{1, 2, 3}, bytes.Repeat([]byte("hello"), 2000)
	r := record{flags: flagPaged, name: Name{9}, length: uint32(len(data)), crc: checksum(data), durable: 4096}
	got := fmt.Sprintf("%x\n%x\n%x\n%x\n", appendSegmentHeader(nil, segmentHeader{store: id, version: versionPaged, number: 7}),
		appendRecord(nil, &r, id, 7, 4096), blockrange.NewTable(r.name, data), encodeIndex(id, 7, 4096+r.span(), []placed{{r.name, 4096, r.payload(), r.crc}}))
	if want, err := os.ReadFile("testdata/format-v3.txt"); err != nil || got != string(want) {
		t.Fatalf("the format changed (%v):\n%s\nwant\n%s", err, got, want)
	}
}
