package lostfound

import (
	"bytes"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

var update = flag.Bool("update", false, "write the golden files anew")

var quiet = slog.New(slog.DiscardHandler)

func open(t *testing.T, d disk.FS) *Store {
	t.Helper()
	s, err := Open(d, "/n/lost", quiet)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// newDisk has the data directory, durable.
func newDisk(t *testing.T) *disk.Mem {
	t.Helper()
	m := disk.NewMem()
	if err := errors.Join(m.MkdirAll("/n", 0o700), disk.SyncDir(m, "/")); err != nil {
		t.Fatal(err)
	}
	return m
}

// sample is a file of an owner, with a committed piece and two changed ones.
func sample(name string, uid uint32) File {
	block := ids.BlockName{1, 2, 3}
	return File{Path: "home/" + name, Attr: meta.Attr{Ino: 7, Mode: syscall.S_IFREG | 0o640, Nlink: 1, Uid: uid, Gid: 9, Size: 9000, Mtime: 5, Version: 3},
		Cut: 8000, Known: true, Shipped: 4, After: true, Content: true,
		Committed: []meta.Extent{{Off: 0, Len: 8000, Block: &block, From: 16}},
		Changed:   []meta.Extent{{Off: 100, Len: 3, Data: []byte("abc")}, {Off: 8990, Len: 10, Data: []byte("0123456789")}}}
}

// text reads a rest as text.
func text(s *Store, id uint64) (string, error) {
	var b strings.Builder
	err := s.Read(id, Visitor{File: func(f File) error {
		f.Committed, f.Changed = nil, nil // of one in memory
		_, err := fmt.Fprintf(&b, "%+v\n", f)
		return err
	}, Piece: func(e meta.Extent, changed bool) error {
		_, err := fmt.Fprintf(&b, "%v %d+%d %q %v\n", changed, e.Off, e.Len, e.Data, e.Block != nil)
		return err
	}})
	return b.String(), err
}

func TestKeepReadDrop(t *testing.T) {
	m := newDisk(t)
	s := open(t, m)
	s.Keep(Rest{Group: 2, Session: 11, Time: 99, Why: "cut off"}, []File{sample("a", 1), sample("b", 2), sample("c", 1)})
	list := s.List()
	if len(list) != 2 || list[0].Files+list[1].Files != 3 || list[0].Held || s.Summary() != (Summary{Rests: 2, Alarming: 2, Bytes: 39}) {
		t.Fatalf("%+v %+v", list, s.Summary())
	}
	again := open(t, m.Crash(0)) // all of it is durable
	for _, r := range list {
		if r.Owner == 1 && r.Files != 2 || r.Why != "cut off" || r.Session != 11 {
			t.Errorf("%+v", r)
		}
		got, err := text(again, r.ID)
		if err != nil || strings.Count(got, "Path:") != r.Files || !strings.Contains(got, `true 8990+10 "0123456789" false`) || !strings.Contains(got, "false 0+8000 \"\" true") {
			t.Errorf("%v:\n%s", err, got)
		}
	}
	if err := again.Drop(list[0].ID); err != nil {
		t.Fatal(err)
	}
	if _, err := text(again, list[0].ID); !errs.Has(err, errs.NotFound) {
		t.Error(err)
	}
	if n := len(open(t, m.Crash(0)).List()); n != 2 {
		t.Errorf("%d: another disk was changed", n)
	}
	again.Keep(Rest{}, []File{sample("d", 1)})
	if l := again.List(); len(l) != 2 || l[1].ID != 3 {
		t.Errorf("%+v", l)
	}
}

// Whenever the power goes, or the daemon is killed, while a rest is written: it is
// there whole, or in part and says so, or not; what is there is as it was given.
func TestCrashAtEachChange(t *testing.T) {
	files := []File{sample("a", 1), sample("b", 1)}
	const killed = ^uint64(0)
	var want string
	saw := map[string]int{}
	for k := int64(1); ; k++ {
		for _, seed := range []uint64{0, uint64(k), uint64(k) + 1000, killed} {
			m := newDisk(t)
			crash := func() *disk.Mem {
				if seed == killed {
					return m.Clone()
				}
				return m.Crash(seed)
			}
			var after *disk.Mem
			w := disk.NewFailing(m, disk.Fault{At: k, Do: func() { after = crash() }})
			s := open(t, w)
			s.Keep(Rest{Session: 1}, files)
			if want == "" {
				var err error
				if want, err = text(s, 1); err != nil {
					t.Fatal(err)
				}
			}
			last := after == nil
			if last {
				after = crash()
			}
			back := open(t, after)
			l := back.List()
			if len(l) == 0 {
				saw["none"]++
				continue
			}
			got, err := text(back, l[0].ID)
			if err != nil || !strings.HasPrefix(want, got) || !l[0].Part && got != want {
				t.Errorf("change %d, seed %d: %+v %v:\n%s", k, seed, l[0], err, got)
			}
			if l[0].Part {
				saw["part"]++
			} else {
				saw["whole"]++
			}
			if last {
				if saw["none"] == 0 || saw["part"] == 0 || saw["whole"] == 0 || l[0].Part {
					t.Errorf("%v after %d changes", saw, k)
				}
				return
			}
		}
	}
}

// A disk that takes no write: what was lost is in memory, can be read, and is
// written when there is room.
func TestFullDisk(t *testing.T) {
	m := newDisk(t)
	w := disk.NewFailing(m, disk.Fault{At: 1, Err: syscall.ENOSPC})
	s := open(t, w)
	s.Keep(Rest{}, []File{sample("a", 1)})
	held, err := text(s, 1)
	if n := s.Summary(); err != nil || n.Held != 1 || !s.List()[0].Held {
		t.Fatalf("%+v %v", n, err)
	}
	w.Set(disk.Fault{})
	s.write()
	kept, err := text(s, 1)
	if n := s.Summary(); err != nil || n.Held != 0 || kept != held {
		t.Errorf("%+v %v\n%s\n%s", n, err, held, kept)
	}
	if got, err := text(open(t, m.Crash(0)), 1); err != nil || got != held {
		t.Errorf("%v\n%s", err, got)
	}
}

// What a job redoes after its checkpoint is no cause for a warning, until it threatens to fill the store.
func TestRedoneChangesAlarmLate(t *testing.T) {
	m := newDisk(t)
	s := open(t, m)
	for i := range maxRests/2 + 1 {
		if n := s.Summary(); n.Alarming != 0 || i == 1 && open(t, m).Summary() != n {
			t.Fatalf("%+v", n)
		}
		if _, err := s.Put(Rest{Redone: true}, []File{sample("a", 1)}); err != nil {
			t.Fatal(err)
		}
	}
	if n := s.Summary(); n.Alarming != n.Rests {
		t.Errorf("%+v", n)
	}
}

func TestOnlyTheDiskLimitsKeep(t *testing.T) {
	s := open(t, newDisk(t))
	announced := 0
	s.Announce = func(Rest) { announced++ }
	var files []File
	for owner := range uint32(maxRests + 1) {
		files = append(files, sample("a", owner))
	}
	files[0].Committed = slices.Repeat([]meta.Extent{{Len: 1 << 20, Data: make([]byte, 1<<20)}}, maxHeld>>20)
	s.Keep(Rest{}, files)
	if n := s.Summary(); n.Rests != len(files) || announced != len(files) || n.Held+int(n.Dropped) != 0 || n.Bytes < maxHeld {
		t.Errorf("%+v, and %d are announced", n, announced)
	}
}

// A user cannot fill the disk with pages that a quota has refused, and hears when they are no longer kept.
func TestRefusedChangesAreBounded(t *testing.T) {
	s := open(t, newDisk(t))
	var last Rest
	s.Announce = func(r Rest) { last = r }
	for range maxOwnerRests + 1 {
		s.Keep(Rest{Refused: true}, []File{sample("a", 1)})
	}
	if n := s.Summary(); n.Rests != maxOwnerRests || n.Dropped == 0 || last.ID != 0 || last.Owner != 1 {
		t.Errorf("%+v; announced %+v", n, last)
	}
	s.Keep(Rest{Refused: true}, []File{sample("a", 2)})
	s.Keep(Rest{}, []File{sample("a", 1)})
	if n := s.Summary(); n.Rests != maxOwnerRests+2 {
		t.Errorf("another owner's, and those of a lost session: %+v", n)
	}
}

// What neither the disk nor the memory takes is counted.
func TestBounds(t *testing.T) {
	m := newDisk(t)
	m.SetSize(keepFree + 1<<20)
	s := open(t, m)
	big := make([]byte, 1<<20)
	f := sample("a", 1)
	f.Changed = nil
	for i := range maxHeld>>20 + 1 {
		f.Changed = append(f.Changed, meta.Extent{Off: uint64(i) << 20, Len: 1 << 20, Data: big})
	}
	s.Keep(Rest{}, []File{f})
	if n := s.Summary(); n.Rests != 0 || n.Dropped != maxHeld+1<<20 {
		t.Errorf("%+v", n)
	}
}

// What was committed and is not in blocks takes room too. Where there is none for it,
// the changes are kept without it.
func TestCommittedContentCounts(t *testing.T) {
	m := newDisk(t)
	m.SetSize(keepFree + 1<<20)
	s := open(t, m)
	f := sample("a", 1)
	f.Committed = []meta.Extent{{Len: 1 << 20, Data: make([]byte, 1<<20)}}
	s.Keep(Rest{}, []File{f})
	if l := s.List(); len(l) != 1 || !l[0].Held {
		t.Errorf("written into what is kept free: %+v", l)
	}
	f.Committed = slices.Repeat(f.Committed, maxHeld>>20)
	s.Keep(Rest{}, []File{f})
	if l := s.List(); len(l) != 2 || l[1].Bytes != 13 {
		t.Fatalf("%+v", l)
	}
	if got, err := text(s, 2); err != nil || !strings.Contains(got, "Known:false") || !strings.Contains(got, `"0123456789"`) {
		t.Errorf("%v:\n%s", err, got)
	}
}

// The bytes on disk: this version reads them for ever.
func TestFormatIsGolden(t *testing.T) {
	var b bytes.Buffer
	if err := encode(&b, Rest{Group: 2, Session: 11, Time: 99, Why: "cut off", Owner: 1, Files: 1, Bytes: 13}, []File{sample("a", 1)}); err != nil {
		t.Fatal(err)
	}
	golden := filepath.Join("testdata", "format-v1.txt")
	if *update {
		if err := errors.Join(os.MkdirAll("testdata", 0o755), os.WriteFile(golden, []byte(hex.Dump(b.Bytes())), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	if got := hex.Dump(b.Bytes()); got != string(want) {
		t.Errorf("it is\n%s\nand was\n%s", got, want)
	}
	d := newDecoder(&b)
	r, err := d.head()
	if err != nil || r.Group != ids.Group(2) || r.Why != "cut off" {
		t.Errorf("%+v %v", r, err)
	}
}

func FuzzDecode(f *testing.F) {
	var b bytes.Buffer
	if err := encode(&b, Rest{Why: "x"}, []File{sample("a", 1)}); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add(b.Bytes()[:100])
	f.Fuzz(func(t *testing.T, in []byte) {
		d := newDecoder(bytes.NewReader(in))
		if _, err := d.head(); err != nil {
			return
		}
		if err := d.files(Visitor{File: func(File) error { return nil }, Piece: func(e meta.Extent, changed bool) error {
			if changed && len(e.Data) != int(e.Len) {
				t.Errorf("%d bytes, said to be %d", len(e.Data), e.Len)
			}
			return nil
		}}); err != nil && !errs.Has(err, errs.Corrupt) {
			t.Error(err)
		}
	})
}
