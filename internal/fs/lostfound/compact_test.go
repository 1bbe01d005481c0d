package lostfound

import (
	"bytes"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// inBlock describes the file "abcabc" with the help of the block "-abc".
func inBlock(add func(Record)) error {
	add(Record{Kind: Stored, Ino: 7, Len: 3, Block: &ids.BlockName{1}, From: 1})
	add(Record{Kind: Write, Ino: 7, Off: 3, Data: []byte("abc")})
	return nil
}

func readCompacted(s *Store, block string, failure error) (file File, data string, err error) {
	err = s.Read(1, Visitor{File: func(f File) error { file = f; return nil },
		Piece: func(e meta.Extent, _ bool) error { data += string(e.Data); return nil },
		Block: func(ids.Volume, ids.BlockName) ([]byte, error) { return []byte(block), failure }})
	return file, data, err
}

func TestPowerLossWhileCompacting(t *testing.T) {
	for at, fired := int64(1), true; fired; at++ {
		m := newDisk(t)
		failing := disk.NewFailing(m, disk.Fault{})
		j := writeFile(open(t, failing), 1, false, 2, []byte("abc"))
		j.Append(Record{Kind: SetXattr, Ino: 7, Name: []byte("user.a"), Value: []byte("b")})
		j.Sync()
		failing.Set(disk.Fault{At: at, Err: syscall.EIO})
		j.Compact("tx", inBlock)
		fired = failing.Fired() != ""
		for _, d := range []*disk.Mem{m.Clone(), m.Crash(0), m.Crash(uint64(at))} {
			s, block := open(t, d), ""
			if s.Needs("tx") {
				block = "-abc"
			} else if !fired {
				t.Fatal("the compaction is not durable")
			}
			f, data, err := readCompacted(s, block, nil)
			if names, _ := d.List("/n/lost/discarded"); err != nil || data != "abcabc" || f.Unfinished || !bytes.Equal(f.Xattrs["user.a"], []byte("b")) || len(names) != 1 {
				t.Fatalf("change %d: %+v, %q, %v; %q", at, f, data, err, names)
			}
		}
		j.Drop()
	}
}

func TestCompactedJournalNeedsItsBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, newDisk(t))
		j := writeFile(s, 1, false, 2, []byte("abc"))
		j.Compact("first", inBlock)
		j.Compact("first", func(func(Record)) error { return errFull })
		if _, err := j.Keep(""); err != nil || !s.Needs("first") {
			t.Fatalf("needed: %v, %v", s.Needs("first"), err)
		}
		if f, data, err := readCompacted(s, "", errs.IO.Err()); err != nil || !f.Unfinished || data != "abc" {
			t.Errorf("with a lost block: %+v, %q, %v", f, data, err)
		}
		if _, _, err := readCompacted(s, "", errs.Unavailable.Err()); !errs.Has(err, errs.Unavailable) {
			t.Errorf("with an unreachable block: %v", err)
		}
		for _, stays := range []bool{true, false} {
			j = writeFile(s, 1, false, 2, []byte("abc"))
			if j.Compact("next", inBlock); !s.Needs("first") {
				t.Fatal("evicted although the cluster has room")
			}
			j.Compact("next", func(func(Record)) error { return errFull })
			if j.Drop(); s.Needs("first") != stays || s.Needs("next") || !stays && s.used != (usage{}) {
				t.Errorf("needed: %v, %v; %+v", s.Needs("first"), s.Needs("next"), s.used)
			}
			time.Sleep(protectedFor)
		}
	})
}

func TestDamagedHeaderKeepsBlocks(t *testing.T) {
	m := newDisk(t)
	s := open(t, m)
	j := writeFile(s, 1, false, 2, []byte("abc"))
	j.Compact("tx", inBlock)
	id, err := j.Keep("")
	if err != nil {
		t.Fatal(err)
	}
	f, err := disk.OpenReadWrite(m, s.discardedFile(id))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte("damage"), 20); err != nil {
		t.Fatal(err)
	}
	if s = open(t, m.Clone()); !s.Needs("tx") {
		t.Error("the cluster may free the blocks")
	}
	if err := s.Drop(id); err != nil || s.Needs("tx") {
		t.Errorf("needed after the drop: %v, %v", s.Needs("tx"), err)
	}
}
