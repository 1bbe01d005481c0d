package txfs

import (
	"bytes"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

type recovered struct {
	lostfound.File
	data []byte
}

// crash returns, by path, what the next daemon would find of the transaction.
func (x *transaction) crash() map[string]*recovered {
	s, base, files := x.openLost(x.disk.Clone()), x.begin(), map[string]*recovered{}
	for _, r := range s.List() {
		var last *recovered
		check(x.t, s.Read(r.ID, lostfound.Visitor{File: func(f lostfound.File) (err error) {
			last = &recovered{f, make([]byte, f.Attr.Size)}
			for _, p := range append(f.Links, f.Path) {
				files["/"+p] = last
			}
			if !f.Known {
				_, err = base.view.Read(x.t.Context(), root, f.Attr.Ino, 0, 0, last.data[:f.Cut])
			}
			return err
		}, Block: func(_ ids.Volume, name ids.BlockName) ([]byte, error) {
			if data, _ := x.blocks.Load(name); x.keeps > 0 && s.Needs(x.ID()) {
				return data.([]byte), nil
			}
			return nil, errs.IO.Err()
		}, Piece: func(e meta.Extent, _ bool) error { copy(last.data[e.Off:e.End()], e.Data); return nil }}))
	}
	return files
}

// The journal gives exactly the files that a random transaction has created or written, as the view shows them.
func TestJournalMatchesTheView(t *testing.T) {
	noise := make([]byte, 2*ids.MaxBlock)
	rand.NewChaCha8([32]byte{}).Read(noise)
	r, random, compared := newRig(t), rand.New(rand.NewPCG(1, 0)), map[bool]int{}
	for round := range 60 {
		x := r.begin()
		x.survey("/") // the journal knows only the hard links that were looked up
		steps := 0
		trace(randomActions(random, noise, 80), func(a action) (string, error) {
			if steps++; round%2 == 1 && steps%(10+round) == 0 {
				x.compact()
			}
			return x.do(a)
		})
		files, vol := x.crash(), x.view.volumes[0]
		looks, _ := x.survey("/")
		for _, look := range looks {
			_, a, err := x.walk(look.path)
			check(t, err)
			f := files[look.path]
			if delete(files, look.path); (f != nil) != (vol.draft.Created(a.Ino) || vol.edits[a.Ino]&written != 0) {
				t.Fatalf("round %d: %s is kept: %v", round, look.path, f != nil)
			}
			if f == nil || isDir(&a) {
				continue
			}
			want, err := x.read(a.Ino, 0, a.Size)
			if compared[f.Known]++; err != nil || digest(f.data) != want || f.Attr.Mode != a.Mode || f.Attr.Mtime != a.Mtime {
				t.Fatalf("round %d: %s is %s %+v, want %s %+v (%v)", round, look.path, digest(f.data), f.Attr, want, a, err)
			}
		}
		for path := range files {
			t.Fatalf("round %d: %s does not exist", round, path)
		}
		x.commit()
	}
	if compared[true] == 0 || compared[false] == 0 {
		t.Errorf("%d new files and %d changed ones", compared[true], compared[false])
	}
}

func TestJournalMarksOpenFiles(t *testing.T) {
	x := newRig(t).begin().script("open /closed; write; open /open; write")
	for range 2 {
		if files := x.crash(); files["/closed"].Unfinished || !files["/open"].Unfinished {
			t.Errorf("%+v\n%+v", files["/closed"], files["/open"])
		}
		x.compact()
	}
}

func (x *transaction) compact() {
	x.view.stores.Wait()
	x.view.cfg.Journal.Compact(x.ID(), x.view.describeContent)
}

func TestTransactionLargerThanItsJournal(t *testing.T) {
	noise := make([]byte, 40<<20)
	rand.NewChaCha8([32]byte{}).Read(noise)
	x := newRig(t).begin()
	x.disk.SetSize(100 << 20) // about 12 MiB for the journal
	want := map[string][]byte{"/large": noise, "/medium": noise[1:300_000], "/small": noise[2:99]}
	for path, data := range want {
		x.script("open " + path)
		for off := 0; off < len(data); off += 100_000 {
			_, err := x.do(action{verb: "write", off: uint64(off), data: data[off:min(off+100_000, len(data))]})
			check(t, err)
		}
	}
	x.release(0)
	files := x.crash()
	for path, data := range want {
		if f := files[path]; f == nil || f.Unfinished || !bytes.Equal(f.data, data) {
			t.Errorf("%s is not kept: %v", path, x.view.cfg.Journal.Err())
		}
	}
	x.commit()
}

func TestJournalOfAnotherUsersFileIsRoots(t *testing.T) {
	x := newRig(t).begin()
	for _, step := range []struct{ writer, want uint32 }{{testOwner, testOwner}, {testOwner + 1, 0}} {
		_, err := x.view.Mkdir(t.Context(), vfs.Request{Uid: step.writer}, ids.RootInode, string(rune(step.writer)), 0o700)
		check(t, err)
		if got := x.openLost(x.disk.Clone()).List()[0].Owner; got != step.want {
			t.Errorf("after a write of %d, it belongs to %d", step.writer, got)
		}
	}
}

// Any program may delete its source if the writes succeed, so none may succeed that an abort would lose.
func TestFullJournalFailsTheTransaction(t *testing.T) {
	for _, accepted := range []bool{false, true} {
		x := newRig(t).begin()
		x.view.cfg.AcceptLoss = accepted
		e, o, err := x.view.Create(t.Context(), root, ids.RootInode, "f", 0o600, syscall.O_WRONLY)
		check(t, err)
		x.disk.SetSize(1)
		_, err = x.view.Write(t.Context(), root, e.Attr.Ino, o.Handle, 0, make([]byte, 1<<16), vfs.WriteInfo{})
		if x.view.cfg.Journal.Err() == nil || errs.Has(err, errs.NoSpace) == accepted || (x.view.Err() == nil) != accepted {
			t.Errorf("loss accepted: %v; the write: %v; the transaction: %v", accepted, err, x.view.Err())
		}
	}
}
