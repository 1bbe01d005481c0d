package meta

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// moves plans to copy every extent of the present and of the snapshots into a block of its own.
func (r *replica) moves() (out []Move) {
	r.t.Helper()
	if err := r.view().walkExtents(func(ino ids.Inode, e *Extent) bool {
		block := []byte("pad")
		for off := e.Off; off < e.End(); off++ {
			block = append(block, e.byteAt(off))
		}
		name := ids.BlockName(sha256.Sum256(block))
		name[1] = foldedMark
		folded.Store(name, block)
		out = append(out, Move{Ino: ino, Old: *e, To: name, At: 3})
		return true
	}); err != nil {
		r.t.Fatalf("%v", err)
	}
	return out
}

// relocate applies moves, which must change no attribute.
func (r *replica) relocate(moves []Move) {
	r.t.Helper()
	changes := []byte{tagExtent, tagPast, tagRemains, tagXattr, tagCounters} // as in fold
	for some := range slices.Chunk(moves, MaxMoves) {
		before := r.dumpPrimary(changes...)
		if res := r.apply(Command{Relocate: &Relocate{Moves: some}}); res.Err != 0 {
			r.t.Fatalf("%+v", res)
		}
		if r.dumpPrimary(changes...) != before {
			r.t.Fatalf("a relocation changes more than extents")
		}
	}
}

// A move that was planned before a write and a snapshot takes what is left of its extent, everywhere.
func TestRelocate(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	ino := r.create(1, "f", sIFREG)
	r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Len: 1000, Block: blockName(1), From: 50}}})
	moves := r.moves()
	before := string(readFile(t, r.view(), ino, 7))
	s := r.snapshot("s")
	r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Off: 100, Len: 10, Block: blockName(2)}}})
	after := string(readFile(t, r.view(), ino, 7))

	changes := r.watch()
	if res := r.apply(Command{Relocate: &Relocate{Moves: moves}}); res.Err != 0 {
		t.Fatalf("%+v", res)
	}
	if string(readFile(t, r.view(), ino, 7)) != after || string(readFile(t, r.view().At(s), ino, 7)) != before {
		t.Error("the content has changed")
	}
	named := map[ids.BlockName]int{}
	if err := r.view().WalkBlocks(func(b ids.BlockName, _ uint32) bool { named[b]++; return true }); err != nil {
		t.Fatal(err)
	}
	if len(named) != 2 || named[moves[0].To] != 3 || named[*blockName(2)] != 1 {
		t.Errorf("the extents name %v", named)
	}
	told, freed := changes()
	if u, err := r.view().Stat(); err != nil || u.Relocations != 1 || !slices.Equal(freed, []ids.BlockName{*blockName(1)}) || !slices.Equal(told, []ids.BlockName{moves[0].To}) {
		t.Errorf("%+v, %v; %d blocks freed, %d added", u, err, len(freed), len(told))
	}

	for what, m := range map[string]Move{
		"of no block":      {Ino: ino, Old: Extent{Len: 1}},
		"beyond its block": {Ino: ino, Old: moves[0].Old, At: ids.MaxBlock - 1},
	} {
		if res := r.apply(Command{Relocate: &Relocate{Moves: []Move{m}}}); errs.Class(res.Err) != errs.Invalid {
			t.Errorf("a move %s: %+v", what, res)
		}
	}
	for n := range uint64(StoredFor) {
		r.apply(Command{Collect: n + 1})
	}
	if res := r.apply(Command{Relocate: &Relocate{Moves: moves}}); errs.Class(res.Err) != errs.BlockTooOld {
		t.Errorf("a move to a block that may be collected: %+v", res)
	}
}

// The command is in logs on disk, so its encoding must not change.
func TestRelocateIsGolden(t *testing.T) {
	c := Command{Relocate: &Relocate{Freed: 7, Moves: []Move{{Ino: 2, Old: Extent{Off: 3, Len: 4, Block: &ids.BlockName{}, From: 5}, To: ids.BlockName{}, At: 6}}}}
	name := "5820" + strings.Repeat("00", len(ids.BlockName{}))
	want := "a112a20181a4010202a40103020404" + name + "050503" + name + "04060207"
	if got := hex.EncodeToString(wire.MustMarshal(c)); got != want {
		t.Errorf("%s, want\n%s", got, want)
	}
}
