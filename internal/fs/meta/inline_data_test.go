package meta

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// folded has the bytes of blocks that tests have made of what files had. Their names have
// foldedMark where others have something else.
var folded sync.Map // ids.BlockName -> []byte

const foldedMark = 0xf0

// folds puts all that lies inside the state of a file into one block, but for runs that are shorter
// than least.
func (r *replica) folds(ino ids.Inode, least int) (out []Fold) {
	r.t.Helper()
	a := r.attr(ino)
	es, _, err := r.view().Extents(ino, 0, math.MaxInt, math.MaxInt)
	if err != nil {
		r.t.Fatalf("%v", err)
	}
	var block []byte
	for _, e := range es {
		if e.Data == nil {
			continue
		}
		if n := len(out); n > 0 && out[n-1].Extent.End() == e.Off {
			out[n-1].Extent.Len += e.Len
		} else {
			if n > 0 && int(out[n-1].Extent.Len) < least {
				out = out[:n-1]
			}
			out = append(out, Fold{Ino: ino, Version: a.Version, Extent: Extent{Off: e.Off, Len: e.Len, From: uint32(len(block))}})
		}
		block = append(block, e.Data...)
	}
	name := ids.BlockName(sha256.Sum256(block))
	name[1] = foldedMark
	folded.Store(name, block)
	for i := range out {
		out[i].Extent.Block = &name
	}
	return out
}

// fold does them. No attribute changes by it.
func (r *replica) fold(folds []Fold) {
	r.t.Helper()
	if len(folds) == 0 {
		return
	}
	changes := []byte{tagExtent, tagPast, tagRemains, tagXattr, tagCounters} // the last four by any command: see txn.digest
	before := r.dumpPrimary(changes...)
	if res := r.apply(Command{Fold: folds}); res.Err != 0 {
		r.t.Fatalf("%+v", res)
	}
	if r.dumpPrimary(changes...) != before {
		r.t.Fatalf("a fold changes more than extents")
	}
}

// inside returns how many bytes of a file lie inside the state, and in how many extents the file is.
func (r *replica) inside(ino ids.Inode) (bytes, extents int) {
	r.t.Helper()
	es, _, err := r.view().Extents(ino, 0, math.MaxInt, math.MaxInt)
	if err != nil {
		r.t.Fatalf("%v", err)
	}
	for _, e := range es {
		bytes += len(e.Data)
	}
	return bytes, len(es)
}

// What was written in many pieces becomes one extent. If a snapshot has it too each stays for itself:
// then the snapshot keeps nothing of it, neither now nor when it is written again.
func TestFold(t *testing.T) {
	for _, with := range []bool{false, true} {
		r := newReplica(t)
		changes := r.watch()
		ino := r.create(1, "f", sIFREG)
		const n = 100 // more than are deleted one by one
		for i := range uint64(n) {
			r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Off: 10 * i, Len: 10, Data: []byte("0123456789")}}})
		}
		r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Off: 10*n + 1, Len: 3, Data: []byte("end")}}})
		var s Snapshot
		if with {
			s = r.snapshot("s")
		}
		want, a := string(readFile(t, r.view(), ino, 7)), r.attr(ino)
		folds := r.folds(ino, 0)
		r.fold(folds)
		bytes, extents := r.inside(ino)
		if got := string(readFile(t, r.view(), ino, 7)); got != want || bytes != 0 || !with && extents != 2 || r.attr(ino) != a {
			t.Errorf("snapshot %v: %d bytes are inside still, in %d extents; %q", with, bytes, extents, got)
		}
		if told, _ := changes(); len(told) != 1 || told[0] != *folds[0].Extent.Block {
			t.Errorf("told of %d blocks", len(told))
		}
		if with {
			r.must(Op{Kind: OpSetAttr, Ino: ino, Mask: SetSize})
			es, _, err := r.view().At(s).Extents(ino, 0, math.MaxInt, math.MaxInt)
			if got := string(readFile(t, r.view().At(s), ino, 7)); got != want || err != nil || len(es) != n+1 || es[0].Data != nil {
				t.Errorf("the snapshot has %q, beginning with %+v: %v", got, es[0], err)
			}
		}
		r.check()
		r.replay()
		r.close()
	}
}

// A fold of what a file had before it was changed does nothing, whatever the change was; and a block
// that may be gone is not named.
func TestFoldComesTooLate(t *testing.T) {
	for name, change := range map[string]func(r *replica, ino ids.Inode){
		"write": func(r *replica, ino ids.Inode) {
			r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Len: 5, Data: []byte("HELLO")}}})
		},
		"truncate": func(r *replica, ino ids.Inode) {
			r.must(Op{Kind: OpSetAttr, Ino: ino, Mask: SetSize, Size: 3})
		},
		"punch": func(r *replica, ino ids.Inode) { r.must(Op{Kind: OpPunch, Ino: ino, Len: 3}) },
		"replace": func(r *replica, ino ids.Inode) {
			other := r.create(1, "g", sIFREG)
			r.must(Op{Kind: OpWrite, Ino: other, Extents: []Extent{{Len: 5, Data: []byte("other")}}})
			r.must(Op{Kind: OpRename, Parent: 1, Name: "g", ToParent: 1, ToName: "f", ToIno: ino, Ino: other})
		},
		"remove": func(r *replica, ino ids.Inode) { r.must(Op{Kind: OpUnlink, Parent: 1, Name: "f"}) },
		"fold":   func(r *replica, ino ids.Inode) { r.fold(r.folds(ino, 0)) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newReplica(t)
			defer r.close()
			ino := r.create(1, "f", sIFREG)
			r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Len: 5, Data: []byte("hello")}}})
			folds := r.folds(ino, 0)
			change(r, ino)
			before := r.dumpBut()
			r.fold(folds)
			if r.dumpBut() != before {
				t.Errorf("the state was\n%s\nand is\n%s", before, r.dumpBut())
			}
			r.check()
		})
	}
	r := newReplica(t)
	defer r.close()
	ino := r.create(1, "f", sIFREG)
	r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Len: 5, Data: []byte("hello")}}})
	for i := range uint64(StoredFor) {
		r.apply(Command{Collect: i + 1})
	}
	before := r.dumpBut()
	if res := r.apply(Command{Fold: r.folds(ino, 0)}); errs.Class(res.Err) != errs.BlockTooOld || r.dumpBut() != before {
		t.Errorf("%+v, or it changed something", res)
	}
	if res := r.apply(Command{Fold: r.folds(ino, 0), Stored: 1}); res.Err != 0 || r.dumpBut() == before {
		t.Errorf("%+v, or it changed nothing", res)
	}
}

// The command is as it was, and so is what it leaves.
func TestFoldIsGolden(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	story(r)
	f := Fold{Ino: 3, Version: r.attr(3).Version, Extent: Extent{Len: 5, From: 7, Block: blockName(8)}}
	cmd := wire.MustMarshal(Command{Fold: []Fold{f}, Stored: 2, Rules: 1})
	if got := hex.EncodeToString(cmd); got != foldBytes {
		t.Errorf("the command is %s, was %s", got, foldBytes)
	}
	if res := r.raw(cmd); res.Err != 0 {
		t.Errorf("%+v", res)
	}
	r.golden(t, "testdata/fold.golden")
	r.replay()
}

const foldBytes = "a309010d021081a30103020303a40100020504582008b10000000000000000000000000000000000000000000000000000000000000507"

func TestBadFolds(t *testing.T) {
	for _, e := range []Extent{{Len: 1}, {Len: 1, Data: []byte("x")}, {Block: blockName(1)}, {Len: 2, From: ids.MaxBlock - 1, Block: blockName(1)}, {Off: MaxFile, Len: 1, Block: blockName(1)}} {
		if c, err := DecodeCommand(wire.MustMarshal(Command{Fold: []Fold{{Ino: 1, Extent: e}}})); err == nil {
			t.Errorf("%+v is taken", c.Fold[0])
		}
	}
	if _, err := DecodeCommand(wire.MustMarshal(Command{Fold: make([]Fold, MaxOps+1)})); !errs.Has(err, errs.TooLarge) {
		t.Errorf("too many: %v", err)
	}
}

// Who goes over all files finds those of which something lies inside, however far it looks at once.
func TestInside(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	var want []ids.Inode
	for i := range 20 {
		ino := r.create(1, string(rune('a'+i)), sIFREG)
		for k := range uint64(i % 4) {
			e := Extent{Off: 9 * k, Len: 5, Data: []byte("hello")}
			if i%3 == 0 || k == 1 {
				e.Data, e.Block = nil, blockName(1)
			}
			r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{e}})
		}
		if n, _ := r.inside(ino); n > 0 {
			want = append(want, ino)
		}
	}
	for _, step := range []int{1, 2, 5, 1000} {
		var got []ids.Inode
		steps := 0
		for from := ids.Inode(0); from != NoInode; steps++ {
			some, next, err := r.view().Inside(from, step)
			if err != nil || next <= from {
				t.Fatalf("from %d on to %d: %v", from, next, err)
			}
			got, from = append(got, some...), next
		}
		if !slices.Equal(got, want) || step < 3 && steps < 5 {
			t.Errorf("%d files at a time: %d steps find %v, want %v", step, steps, got, want)
		}
	}
}

// The disk gets the room back of what was folded, by and by.
func TestTidy(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	moved := uint64(0)
	r.m.OnFolded = func(files []Folded) { moved += files[0].Bytes }
	const files, size = 200, MaxInline
	random := rand.NewChaCha8([32]byte{1})
	var inos []ids.Inode
	for i := range files {
		ino := r.create(1, fmt.Sprint(i), sIFREG)
		data := make([]byte, size)
		random.Read(data)
		r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Len: size, Data: data}}})
		inos = append(inos, ino)
	}
	takes := func() uint64 {
		t.Helper()
		if err := r.db.Flush(); err != nil {
			t.Fatal(err)
		}
		n, err := r.db.EstimateDiskUsage([]byte("G"), []byte("H"))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	takes() // so that all lies on the disk
	for _, ino := range inos {
		if res := r.apply(Command{Fold: r.folds(ino, 0)}); res.Err != 0 {
			t.Fatalf("%+v", res)
		}
	}
	if n := takes(); n < files*size/2 || moved != files*size {
		t.Errorf("%d bytes are there before it is tidied, %d were moved", n, moved)
	}
	for from := ids.Inode(0); from != NoInode; {
		next, err := Tidy(t.Context(), r.db, space, from, NoInode)
		if err != nil || next <= from {
			t.Fatalf("from %d on to %d: %v", from, next, err)
		}
		from = next
	}
	if n := takes(); n > files*size/10 {
		t.Errorf("%d bytes are there still", n)
	}
}

// What a file of 4 KiB takes on the disk of each node, with its name: when it was written, and when its
// content has gone to a block.
func BenchmarkMetadataOfSmallFiles(b *testing.B) {
	const files, together = 100_000, 100
	for range b.N {
		db, err := pebble.Open(b.TempDir(), &pebble.Options{Logger: quiet{}, FormatMajorVersion: pebble.FormatNewest})
		if err != nil {
			b.Fatal(err)
		}
		r := &replica{t: b, db: db, seq: map[ids.Session]uint64{}}
		r.session = r.open(1, 1)
		takes := func(what string) {
			if err := db.Flush(); err != nil {
				b.Fatal(err)
			}
			n, err := db.EstimateDiskUsage([]byte("G"), []byte("H"))
			if err != nil {
				b.Fatal(err)
			}
			b.ReportMetric(float64(n)/files, what+"-B/file")
		}
		random := rand.NewChaCha8([32]byte{1})
		var folds []Fold
		dir := ids.Inode(1)
		for i := 0; i < files; i += together {
			if i%1000 == 0 {
				dir = r.create(1, fmt.Sprint("directory", i), sIFDIR|0o755)
			}
			ino := r.must(Op{Kind: OpReserve, Len: together}).Ino
			ops := make([]Op, 0, 3*together)
			block := ids.BlockName(sha256.Sum256([]byte(fmt.Sprint(i / 32))))
			for k := range uint32(together) {
				data, at := make([]byte, 4096), int64(1.7e18+random.Uint64()%1e12)
				random.Read(data)
				ops = append(ops, Op{Kind: OpCreate, Ino: ino, Parent: dir, Name: fmt.Sprintf("some name %d.txt", i+int(k)), Mode: sIFREG | 0o644, Uid: 1000, Gid: 1000, Time: at},
					Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Len: 4096, Data: data}}, Time: at + int64(random.Uint64()%1e9)})
				folds = append(folds, Fold{Ino: ino, Version: 2, Extent: Extent{Len: 4096, From: k % 32 * 4096, Block: &block}})
				ino++
			}
			if res := r.ops(r.session, ops...); res.Err != 0 || res.Ops[1].Err != 0 {
				b.Fatalf("%+v", res)
			}
			r.log = nil
		}
		takes("written")
		for some := range slices.Chunk(folds, 256) {
			r.apply(Command{Fold: some})
		}
		for from := ids.Inode(0); from != NoInode; {
			if from, err = Tidy(b.Context(), db, space, from, NoInode); err != nil {
				b.Fatal(err)
			}
		}
		takes("moved")
		if n, _ := r.inside(folds[len(folds)-1].Ino); n > 0 {
			b.Fatalf("%d bytes are inside still", n)
		}
		db.Close()
	}
}
