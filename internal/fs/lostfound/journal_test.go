package lostfound

import (
	"bytes"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// writeFile begins a journal that expires, with a file of so many pieces.
func writeFile(s *Store, owner uint32, spare bool, pieces int, data []byte) *Journal {
	j := s.Begin(owner, "crash", spare)
	j.AcceptLoss()
	return fillJournal(j, pieces, data)
}

func fillJournal(j *Journal, pieces int, data []byte) *Journal {
	j.Append(Record{Kind: Create, Ino: 7, Attr: &meta.Attr{Ino: 7, Mode: syscall.S_IFREG, Nlink: 1}}, Record{Kind: Bind, Ino: 7, Dir: 1, Name: []byte("f\xff")})
	for i := range pieces {
		j.Append(Record{Kind: Write, Ino: 7, Off: uint64(i * len(data)), Data: data, Time: 5})
	}
	j.Append(Record{Kind: Close, Ino: 7})
	return j
}

func TestJournalSurvivesAndExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newDisk(t)
		s := open(t, m)
		writeFile(s, 1, false, 1, []byte("committed")).Drop()
		s.Keep(Rest{}, []File{sample("a", 1)})
		defer writeFile(s, 1, false, 2, []byte("abc")).Drop()
		killed := m.Clone()
		synctest.Wait()
		time.Sleep(2 * syncAfter)
		for _, d := range []*disk.Mem{killed, m.Crash(0), m.Crash(1), m.Crash(2)} {
			open(t, d)
			s = open(t, d.Crash(3))
			got, err := text(s, 2)
			if l := s.List(); err != nil || len(l) != 2 || l[1].Owner != 1 || l[1].Bytes != 6 || !strings.Contains(got, `0+6 "abcabc"`) || s.Summary().Alarming != 1 {
				t.Fatalf("%+v: %s, %v", l, got, err)
			}
		}
		time.Sleep(discardedFor - 2*tryAgain)
		go s.Run(t.Context())
		for _, want := range []int{2, 1} {
			if time.Sleep(tryAgain + time.Second); len(s.List()) != want {
				t.Fatalf("%+v, want %d", s.List(), want)
			}
		}
		if names, _ := s.fs.List("/n/lost/discarded"); len(names) > 0 || s.used != (usage{}) {
			t.Errorf("left: %q, %+v", names, s.used)
		}
	})
}

// An aborted mv has deleted its source, so neither time nor later transactions may remove its files.
func TestOnlyCopyStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newDisk(t)
		m.SetSize(200 << 20) // 40 MiB for a user
		abort := func(s *Store, mib int) (uint64, error) {
			return fillJournal(s.Begin(1, "", false), mib, make([]byte, 1<<20)).Keep("aborted")
		}
		s := open(t, m)
		id, err := abort(s, 20)
		if err == nil {
			j := fillJournal(s.Begin(1, "", false), 2, []byte("abc"))
			j.Compact("large", inBlock)
			_, err = j.Keep("aborted")
		}
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * discardedFor)
		s = open(t, m.Crash(0))
		s.expire()
		j := fillJournal(s.Begin(1, "", false), 2, []byte("abc"))
		j.Compact("next", func(func(Record)) error { return errFull })
		j.Drop()
		if _, err := abort(s, 25); !errs.Has(err, errs.NoSpace) {
			t.Errorf("a transaction beyond the limit: %v", err)
		}
		if r, err := s.Get(id); err != nil || r.Expires != Never || r.Part || !s.Needs("large") {
			t.Errorf("%+v, %v; the blocks are kept: %v", r, err, s.Needs("large"))
		}
	})
}

func TestDiscardedDataIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newDisk(t)
		m.SetSize(200 << 20) // 40 MiB for a user, and 50 MiB for all
		s := open(t, m)
		s.Keep(Rest{}, []File{sample("a", 1)})
		discard := func(owner uint32, spare bool, mib int, fits bool, want ...uint64) {
			t.Helper()
			id, err := writeFile(s, owner, spare, mib, make([]byte, 1<<20)).Keep(strings.Repeat("é", headSize))
			var got []uint64
			for _, r := range s.List() {
				got = append(got, r.ID)
			}
			if r, _ := s.Get(id); errs.Has(err, errs.NoSpace) == fits || r.Part == fits || !slices.Equal(got, want) {
				t.Fatalf("%v, incomplete: %v; the store has %v, want %v", err, r.Part, got, want)
			}
		}
		discard(1, false, 10, true, 1, 2)
		discard(1, true, 20, true, 1, 2, 3)
		discard(1, false, 20, true, 1, 2, 4)
		discard(1, false, 12, false, 1, 2, 4, 5)
		time.Sleep(protectedFor)
		discard(2, false, 15, false, 1, 2, 4, 5, 6)
		discard(1, true, 5, false, 1, 2, 4, 5, 6, 7)
		discard(1, false, 5, true, 1, 4, 5, 6, 8)
		j := writeFile(s, 4, false, 0, nil)
		j.Restrict()
		if j.Keep(""); s.usedBy[account{UID: 4}].sets != 1 {
			t.Errorf("a set that only root may read: %v", s.usedBy)
		}
		s.charge(account{4, true}, usage{sets: maxDiscardedByUser / 2}, 1)
		if version, tx := s.BeginVersion(4, "").Check(), s.Begin(4, "", false).Check(); version == nil || tx != nil {
			t.Errorf("after many replaced versions: %v, and for a transaction: %v", version, tx)
		}
		s.charge(account{UID: 3}, usage{sets: maxDiscardedByUser}, 1)
		if id, err := writeFile(s, 3, false, 0, nil).Keep(""); id != 0 || !errs.Has(err, errs.NoSpace) {
			t.Errorf("one set too many: %d, %v", id, err)
		}
		if got := s.Summary(); got != (Summary{Rests: 1, Alarming: 1, Bytes: 13}) {
			t.Errorf("health sees %+v", got)
		}
	})
}

const goldenJournal = "testdata/journal-v1"

func TestJournalFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newDisk(t)
		s := open(t, m)
		j := fillJournal(s.Begin(1, "crash", true), 2, []byte("abc"))
		j.Append(Record{Kind: Punch, Ino: 7, Off: 1, Len: 1}, Record{Kind: SetXattr, Ino: 7, Name: []byte("user.a"), Value: []byte("b")})
		id, err := j.Keep("why")
		f, openErr := disk.OpenReadWrite(m, s.discardedFile(id))
		if err := errors.Join(err, openErr); err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(f)
		if *update {
			err = os.WriteFile(goldenJournal, got, 0o644)
		}
		if want, _ := os.ReadFile(goldenJournal); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("%x, %v", got, err)
		}
		for at := int64(headSize); at < int64(len(got)); at++ {
			f.WriteAt([]byte{^got[at]}, at)
			inData := bytes.Contains(got[at-2:min(at+3, int64(len(got)))], []byte("abc"))
			if files, err := text(s, id); errs.Has(err, errs.Corrupt) == inData || inData && !strings.Contains(files, "Unfinished:true") {
				t.Fatalf("damage at byte %d: %v", at, err)
			}
			f.WriteAt(got[at:at+1], at)
		}
	})
}

// The second argument becomes a record with a valid checksum.
func FuzzJournal(f *testing.F) {
	golden, _ := os.ReadFile(goldenJournal)
	f.Add(golden, appendItem(nil, Record{Kind: Bind, Ino: 1, Dir: 1})[itemPrefix:])
	f.Fuzz(func(t *testing.T, b, record []byte) {
		in := bytes.NewReader(appendEncoded(slices.Clip(b), record))
		readHead(in)
		tree, _, err := replay(in, in.Size(), true)
		if err != nil {
			t.Fatal(err)
		}
		tree.visit(in, Visitor{File: func(File) error { return nil }, Piece: func(meta.Extent, bool) error { return io.EOF }})
	})
}
