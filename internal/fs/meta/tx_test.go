package meta

import (
	"cmp"
	"math/rand/v2"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

var testTx = TxID{Node: 1, Epoch: 2, Nonce: 3, Owner: 4}

// tx applies a step twice, as after a lost reply.
func (r *replica) tx(c TxCommand, want errs.Class) {
	r.t.Helper()
	c.ID = cmp.Or(c.ID, testTx)
	for range 2 {
		if res := r.apply(Command{Rules: Rules, Tx: &c}); errs.Class(res.Err) != want {
			r.t.Fatalf("%+v: %+v, want %v", c, res, want)
		}
	}
}

// txStory leaves a transaction half applied.
func txStory(r *replica) {
	s := r.view().s
	ino, other := s.counters().Next, TxID{Node: 2}
	create := []Op{{Kind: OpCreate, Parent: 1, Name: "tx", Ino: ino, Mode: sIFREG}}
	write := []Op{{Kind: OpWrite, Ino: ino, Extents: []Extent{{Len: 3, Block: blockName(1)}}}}
	r.tx(TxCommand{Step: TxStage, Ops: create}, errs.Invalid)
	r.tx(TxCommand{Step: TxStage, Ops: write}, errs.Invalid)
	r.tx(TxCommand{Step: TxReserve, Count: 2}, 0)
	r.tx(TxCommand{Step: TxPin, Count: 3, Block: blockName(1)}, 0)
	r.tx(TxCommand{Step: TxStage, Seq: 1, Ops: write}, errs.Stale)
	r.tx(TxCommand{Step: TxStage, Ops: create}, 0)
	r.tx(TxCommand{Step: TxRelease, Attempt: 1}, 0)
	r.tx(TxCommand{Step: TxPrepare, Attempt: 1}, errs.Stale)
	r.tx(TxCommand{Step: TxPrepare, Attempt: 2, Seq: 1, Ops: write, Volumes: []ids.Volume{0, 5}}, 0)
	r.tx(TxCommand{Step: TxRelease, Attempt: 1}, 0)
	r.tx(TxCommand{Step: TxPrepare, Attempt: 1, ID: other, Excludes: TxExcludesAll}, errs.Busy)
	r.tx(TxCommand{Step: TxPrepare, Attempt: 1, ID: other, Ops: []Op{{Kind: OpSetAttr, Ino: 1}}}, errs.Busy)
	r.tx(TxCommand{Step: TxAbort, ID: other}, 0)
	r.tx(TxCommand{Step: TxPrepare, Attempt: 1, ID: other}, errs.Stale)
	r.tx(TxCommand{Step: TxApply}, 0)
	r.tx(TxCommand{Step: TxAbort}, 0)
}

func TestTxLayout(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	txStory(r)
	if res := r.apply(Command{Snapshot: &TakeSnapshot{Name: "s"}}); errs.Class(res.Err) != errs.Busy {
		t.Errorf("a snapshot of half a transaction: %+v", res)
	}
	r.golden(t, "testdata/tx.golden")
	r.replay()
	flawless(t, r.view())
	s := newStore(r.db, r.db, space)
	for i, key := range [][]byte{s.txKey(tagStaged, testTx, stagedChunk, 1), s.txKey(tagTx, testTx)} {
		if s.Erase(key); len(flaws(t, r.view(), 99)) != i+1 {
			t.Errorf("without key %q: %q", key, flaws(t, r.view(), 99))
		}
	}
}

// The dry run refuses exactly what is refused one by one. A commit leaves the same state, including a snapshot's.
func TestTxAgainstSingleOperations(t *testing.T) {
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 0))
		single, r := newReplica(t), newReplica(t)
		for range 30 {
			op := randomAtomicOp(rng, single)
			single.do(op)
			r.do(op)
		}
		single.snapshot("s")
		r.snapshot("s")
		s := newStore(single.db, single.db, space)
		firstNew := s.counters().Next
		r.tx(TxCommand{Step: TxReserve, Count: 99}, 0)
		r.tx(TxCommand{Step: TxPin, Block: blockName(1)}, 0)
		chunks, want := uint64(0), errs.Class(0)
		for i := 0; i < 80 && want == 0; i++ {
			op := randomAtomicOp(rng, single)
			if res := single.do(op); res.Err == 0 || seed%2 == 1 && i > 60 && op.Kind != OpCreate {
				op.Ino, want = cmp.Or(op.Ino, res.Ino), errs.Class(res.Err)
				r.tx(TxCommand{Step: TxStage, Seq: chunks, Ops: []Op{op}}, 0)
				chunks++
				if n, _ := s.inode(op.Ino); want == 0 && op.changesContent() && op.Ino < firstNew { // the only difference
					n.Attr.TxCtime = n.Attr.Ctime
					s.Put(s.Key(tagInode, uint64(op.Ino)), wire.MustMarshal(&n))
				}
			}
		}
		r.tx(TxCommand{Step: TxPrepare, Attempt: 1}, 0)
		if err := r.view().TxDryRun(testTx, func(int) error { return nil }); errs.ClassOf(err) != want {
			t.Fatalf("seed %d: %v, want %v", seed, err, want)
		}
		for seq := range chunks {
			r.tx(TxCommand{Step: TxApply, Seq: seq}, 0)
		}
		flawless(t, r.view())
		r.checkIndex()
		if but := []byte{tagDone, tagSession, tagCounters, tagOutcome, tagDecided}; r.dumpPrimary(but...) != single.dumpPrimary(but...) {
			t.Fatalf("seed %d: state\n%s\nwant\n%s", seed, r.dumpBut(but...), single.dumpBut(but...))
		}
		single.close()
		r.close()
	}
}

// The dry run runs while others wait, and no refusal depends on extents.
func TestTxDryRunSkipsExtents(t *testing.T) {
	memory := func(extents uint64) (bytes int) {
		r := newReplica(t)
		defer r.close()
		ino := r.create(1, "f", sIFREG)
		for i := range extents {
			r.must(Op{Kind: OpWrite, Ino: ino, Size: 100, Extents: []Extent{{Off: 2 * i, Len: 1, Block: blockName(1)}}})
		}
		r.tx(TxCommand{Step: TxPrepare, Attempt: 1, Ops: []Op{{Kind: OpSetAttr, Ino: ino, Mask: SetSize}}}, 0)
		if err := r.view().TxDryRun(testTx, func(n int) error { bytes = n; return nil }); err != nil {
			t.Fatal(err)
		}
		return bytes
	}
	if one, many := memory(1), memory(50); many != one {
		t.Errorf("truncating 50 extents takes %d bytes, and one takes %d", many, one)
	}
}

// Entries of rule version 2 prepare one transaction at a time, and leave a key for each volume that TxSettle removes.
func TestTxOfOlderRules(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	old := func(c TxCommand) errs.Class { return errs.Class(r.apply(Command{Rules: txRules, Tx: &c}).Err) }
	other := TxID{Node: 2}
	if got := [...]errs.Class{old(TxCommand{Step: TxPrepare, ID: testTx, Attempt: 1, Volumes: []ids.Volume{5}}),
		old(TxCommand{Step: TxPrepare, ID: other, Attempt: 1}), old(TxCommand{Step: TxApply, ID: testTx})}; got != [...]errs.Class{0, errs.Busy, 0} {
		t.Fatal(got)
	}
	s := r.view().s
	for _, id := range []TxID{other, testTx} {
		if !s.Has(s.Key(tagLatest, 5)) {
			t.Fatal("the decision is gone")
		}
		r.tx(TxCommand{Step: TxSettle, Settled: []TxShare{{5, id}}}, 0)
	}
	if left, err := r.view().TxUnsettled(); len(left) != 0 || err != nil {
		t.Error(left, err)
	}
}
