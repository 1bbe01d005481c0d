package meta

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// atomic applies c in the first session. It checks that an abort changes nothing, and that a retry gets the same results.
func (r *replica) atomic(c Command) errs.Class {
	r.t.Helper()
	r.seq[r.session]++
	c.Session, c.Seq, c.Acked, c.Atomic, c.Brief, c.Rules = r.session, r.seq[r.session], r.seq[r.session], true, true, Rules
	before := r.dumpBut(tagDone, tagSession)
	res := r.apply(c)
	if again := r.apply(c); res.Err != 0 || !reflect.DeepEqual(res, again) {
		r.t.Fatalf("results %+v, then %+v", res, again)
	}
	if res.Aborted == nil {
		return 0
	}
	if r.dumpBut(tagDone, tagSession) != before {
		r.t.Fatalf("%+v was aborted and changed the state", c)
	}
	return errs.Class(res.Aborted.Err)
}

func TestAtomicGuards(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	f, locked, orphan := r.create(1, "f", sIFREG), r.create(1, "locked", sIFREG), r.create(1, "orphan", sIFREG)
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "orphan", Keep: []ids.Session{r.session}})
	lock := &Lock{Kind: LockFlock, Type: unix.F_RDLCK}
	r.must(Op{Kind: OpSetLock, Ino: f, Lock: lock})
	r.ops(r.open(2, 1), Op{Kind: OpSetLock, Ino: locked, Lock: lock})
	for g, want := range map[Guard]errs.Class{
		{Ino: f, Ctime: r.attr(f).Ctime, Unlocked: true}: 0,
		{Ino: f, Ctime: r.attr(f).Ctime + 1}:             errs.NameTooOld,
		{Ino: locked}:                                    0,
		{Ino: locked, Unlocked: true}:                    errs.LockHeld,
		{Ino: orphan}:                                    errs.NameTooOld,
		{Ino: 99}:                                        errs.NameTooOld,
		{Parent: 1, Name: "f", Ino: f}:                   0,
		{Parent: 1, Name: "f", Ino: locked}:              errs.NameTooOld,
		{Parent: 1, Name: "f"}:                           errs.NameTooOld,
		{Parent: 1, Name: "absent"}:                      0,
	} {
		if got := r.atomic(Command{Guards: []Guard{g}, Number: r.index, Ops: []Op{{Kind: OpSetAttr, Ino: 1, Mask: SetMode}}}); got != want {
			t.Errorf("%+v: %v, want %v", g, got, want)
		}
	}
	for _, c := range []Command{
		{Guards: []Guard{{Ino: 99}}, Ops: []Op{{Kind: OpDrop}}, Seq: 99, Rules: Rules},
		{Atomic: true, Seq: 99, Rules: atomicRules - 1},
		{Atomic: true, Rules: Rules},
		{Atomic: true, Seq: 99, Rules: Rules, Guards: []Guard{{}}},
		{Atomic: true, Seq: 99, Rules: Rules, Ops: []Op{{Kind: OpRetire, Ino: 1}}},
	} {
		if c.Session = r.session; errs.Class(r.apply(c).Err) != errs.Invalid {
			t.Errorf("%+v is accepted", c)
		}
	}
	r.replay()
}

func TestAtomicReservationsAreIndependent(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	reserve := func(flags uint32) ids.Inode { return r.must(Op{Kind: OpReserve, Len: 2, Flags: flags}).Ino }
	create := func(ino ids.Inode) Op {
		return Op{Kind: OpCreate, Parent: 1, Name: fmt.Sprint(r.index), Mode: sIFREG, Ino: ino}
	}
	a, cache, b := reserve(ReserveAtomic), reserve(0), reserve(ReserveAtomic)
	r.must(create(cache))
	r.refuse(create(b), errs.Invalid)
	for _, c := range []struct {
		ino  ids.Inode
		want errs.Class
	}{{b, 0}, {a + 1, 0}, {a, errs.Invalid}, {b, errs.Invalid}, {cache + 1, errs.Invalid}} {
		if got := r.atomic(Command{Ops: []Op{create(c.ino)}}); got != c.want {
			t.Errorf("inode %d: %v, want %v", c.ino, got, c.want)
		}
	}
	r.must(create(cache + 1))
	if r.apply(Command{End: r.session}); r.dumpBut(tagAtomic) != r.dumpBut() {
		t.Error("reservations outlive their session")
	}
}

// randomAtomicOp returns an operation on the few names and inodes of r, which is often refused.
func randomAtomicOp(rng *rand.Rand, r *replica) Op {
	inode := func() ids.Inode { return ids.Inode(1 + rng.IntN(1+rng.IntN(7))) }
	name := func() string { return string(rune('a' + rng.IntN(3))) }
	kinds := []OpKind{OpCreate, OpCreate, OpLink, OpUnlink, OpRmdir, OpRename, OpSetAttr, OpWrite, OpPunch, OpSetXattr, OpRemoveXattr}
	op := Op{Kind: kinds[rng.IntN(len(kinds))], Ino: inode(), Parent: inode(), Name: name(), ToParent: inode(), ToName: name(),
		Mode: []uint32{sIFREG, sIFDIR}[rng.IntN(2)], Size: rng.Uint64N(9), Off: rng.Uint64N(9), Len: 2,
		Extents: []Extent{{Off: rng.Uint64N(9), Len: 3, Block: blockName(1)}}}
	switch op.Kind {
	case OpCreate:
		op.Ino = 0
	case OpSetAttr:
		op.Mask = SetSize
	case OpUnlink, OpRmdir, OpRename:
		from, _ := r.view().Lookup(op.Parent, op.Name)
		to, _ := r.view().Lookup(op.ToParent, op.ToName)
		op.Ino, op.ToIno = max(from.Ino, 1), to.Ino
	}
	return op
}

// An atomic command is refused exactly where its operations are refused one by one, and otherwise
// leaves the same state, including that of a snapshot.
func TestAtomicAgainstSingleOperations(t *testing.T) {
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 0))
		single, r := newReplica(t), newReplica(t)
		for range 30 {
			op := randomAtomicOp(rng, single)
			single.do(op)
			r.do(op)
		}
		snapshot := Command{Snapshot: &TakeSnapshot{Name: "s"}}
		single.apply(snapshot)
		r.apply(snapshot)
		r.m.OnJournal = func() { t.Fatalf("seed %d: an aborted command references blocks", seed) }
		var ops []Op
		for range 80 {
			op := randomAtomicOp(rng, single)
			if want := errs.Class(single.do(op).Err); want == 0 {
				ops = append(ops, op)
			} else if got := r.atomic(Command{Ops: append(slices.Clip(ops), op), Number: 1}); got != want {
				t.Fatalf("seed %d: %+v: %v, want %v", seed, op, got, want)
			}
		}
		r.m.OnJournal = nil
		if got := r.atomic(Command{Ops: ops}); got != 0 {
			t.Fatalf("seed %d: %v", seed, got)
		}
		if got, want := r.dumpPrimary(tagDone, tagSession, tagAtomic), single.dumpPrimary(tagDone, tagSession); got != want {
			t.Fatalf("seed %d: state\n%s\nwant\n%s", seed, got, want)
		}
		single.close()
		r.close()
	}
}
