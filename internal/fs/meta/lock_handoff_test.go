package meta

import (
	"encoding/hex"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// as does one operation for a session, and demands a class; 0: it is done.
func (r *replica) as(s ids.Session, op Op, want errs.Class) Result {
	r.t.Helper()
	before := r.dumpBut(tagDone, tagSession)
	res := r.ops(s, op).Ops[0]
	if errs.Class(res.Err) != want || want != 0 && r.dumpBut(tagDone, tagSession) != before {
		r.t.Fatalf("%+v: %+v, want %v, and no change if it is refused", op, res, want)
	}
	return res
}

func (r *replica) locks(ino ids.Inode) []Lock {
	locks, err := r.view().Locks(ino)
	if err != nil {
		r.t.Fatalf("%v", err)
	}
	return locks
}

func TestLockIsPassedOn(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	r.passing = true
	a, b, c := r.session, r.open(2, 1), r.open(3, 1)
	f := r.create(1, "f", sIFREG)
	set := func(typ uint32, pid uint32) Op {
		return Op{Kind: OpSetLock, Ino: f, Lock: &Lock{Kind: LockPosix, Owner: 1, Start: 3, End: 9, Type: typ, Pid: pid}}
	}
	pass := func(kind OpKind, typ uint32) Op {
		return Op{Kind: kind, Ino: f, Passes: []Pass{{From: Lock{Kind: LockPosix, Session: a, Owner: 1, Start: 3, End: 9, Type: typ}, Owner: 1, Pid: 20}}}
	}
	const read, write, unlock = unix.F_RDLCK, unix.F_WRLCK, unix.F_UNLCK

	r.as(b, pass(OpInherit, write), errs.NotFound)
	r.as(a, set(read, 10), 0)
	r.as(b, pass(OpInherit, write), errs.NotFound) // no more than there is
	r.as(a, set(write, 10), 0)
	r.as(a, pass(OpInherit, write), errs.Invalid)
	r.as(b, pass(OpInherit, unlock), errs.Invalid)
	r.as(b, Op{Kind: OpInherit, Ino: f}, errs.Invalid)
	r.as(b, pass(OpSucceed, write), errs.NotFound) // it would be free
	for _, op := range []Op{pass(OpInherit, write), pass(OpSucceed, write), {Kind: OpKeep, Ino: f}} {
		if res := r.apply(Command{Session: b, Ops: []Op{op}}); errs.Class(res.Ops[0].Err) != errs.Invalid {
			t.Fatalf("by the first release's rules: %+v", res)
		}
	}

	// A move that fails: the predecessor goes on while the copy is there.
	r.as(b, pass(OpInherit, write), 0)
	r.as(b, pass(OpInherit, write), 0) // the answer was lost
	r.as(c, pass(OpInherit, write), errs.LockHeld)
	r.as(a, set(write, 11), errs.LockHeld) // another process with the same owner
	r.as(a, set(write, 10), 0)
	r.as(a, set(read, 10), 0)
	r.as(a, set(write, 10), errs.LockHeld)
	b = r.open(2, 2)
	r.as(c, set(write, 30), errs.LockHeld)

	// The predecessor is killed first, and another process gets its owner's number.
	r.as(b, pass(OpInherit, read), 0)
	r.as(a, set(unlock, 0), 0)
	r.as(a, set(read, 11), 0)
	r.as(b, pass(OpSucceed, read), 0)
	if locks := r.locks(f); len(locks) != 2 {
		t.Fatalf("a stranger has lost its lock: %+v", locks)
	}
	r.as(b, set(unlock, 0), 0)

	r.as(a, set(write, 11), 0)
	r.as(b, pass(OpInherit, write), 0)
	for range 2 {
		r.as(b, pass(OpSucceed, write), 0)
		if locks, want := r.locks(f), (Lock{Kind: LockPosix, Session: b, Owner: 1, Start: 3, End: 9, Type: write, Pid: 20}); !slices.Equal(locks, []Lock{want}) {
			t.Fatalf("%+v", locks)
		}
		r.as(a, set(unlock, 0), 0)
	}
	r.check()
	r.replay()
}

// Owners lock as they like, and move or fail to. At each step of that a stranger is kept from the same bytes,
// and afterwards the locks are as before, but for whose they are.
func TestPassesAgainstBytes(t *testing.T) {
	const size = 8
	rapid.Check(t, func(rt *rapid.T) {
		r := newReplica(rt)
		defer r.close()
		sessions, stranger := []ids.Session{r.session, r.open(2, 1)}, r.open(3, 1)
		ino := r.create(1, "f", sIFREG)
		at, owners := [3]int{}, [3]uint64{1, 2, 3} // of three processes
		barred := func() (b [2 * size]bool) {
			for i := range b {
				l, err := r.view().GetLock(ino, Lock{Kind: LockPosix, Session: stranger, Start: uint64(i / 2), End: uint64(i / 2), Type: uint32(i % 2)})
				b[i] = err == nil && l.Type != unix.F_UNLCK
			}
			return b
		}
		of := func(p int) (ls []Lock) {
			for _, l := range r.locks(ino) {
				if l.Session == sessions[at[p]] && l.Owner == owners[p] {
					l.Session, l.Owner, l.Heir = 0, 0, 0
					ls = append(ls, l)
				}
			}
			return ls
		}
		rt.Repeat(map[string]func(*rapid.T){
			"lock": func(rt *rapid.T) {
				p, start := rapid.IntRange(0, 2).Draw(rt, "process"), rapid.Uint64Range(0, size-1).Draw(rt, "start")
				r.ops(sessions[at[p]], Op{Kind: OpSetLock, Ino: ino, Lock: &Lock{Kind: LockPosix, Owner: owners[p], Start: start,
					End: rapid.Uint64Range(start, size-1).Draw(rt, "end"), Type: rapid.Uint32Range(0, 2).Draw(rt, "type")}})
			},
			"move": func(rt *rapid.T) {
				p := rapid.IntRange(0, 2).Draw(rt, "process")
				had, all, before := of(p), len(r.locks(ino)), barred()
				if len(had) == 0 {
					rt.Skip()
				}
				from, to, heir := sessions[at[p]], sessions[1-at[p]], r.index+10
				step := func(s ids.Session, op Op) {
					if r.as(s, op, 0); barred() != before {
						rt.Fatalf("after %+v: %+v", op, r.locks(ino))
					}
				}
				kill := func(s ids.Session, owner uint64) {
					step(s, Op{Kind: OpSetLock, Ino: ino, Lock: &Lock{Kind: LockPosix, Owner: owner, End: LockEnd, Type: unix.F_UNLCK}})
				}
				var passes []Pass
				for _, l := range rapid.Permutation(had).Draw(rt, "order")[:rapid.IntRange(1, len(had)).Draw(rt, "taken")] {
					l.Session, l.Owner = from, owners[p]
					passes = append(passes, Pass{From: l, Owner: heir})
					step(to, Op{Kind: OpInherit, Ino: ino, Passes: passes[len(passes)-1:]})
				}
				if len(passes) < len(had) || rapid.Bool().Draw(rt, "given up") {
					kill(to, heir)
				} else {
					if rapid.Bool().Draw(rt, "killed first") {
						kill(from, owners[p])
					}
					step(to, Op{Kind: OpSucceed, Ino: ino, Passes: passes})
					at[p], owners[p] = 1-at[p], heir
				}
				if !slices.Equal(of(p), had) || len(r.locks(ino)) != all {
					rt.Fatalf("%+v, had %+v", r.locks(ino), had)
				}
			},
			"": func(*rapid.T) { r.check() },
		})
		r.replay()
	})
}

func TestOrphanGetsAnotherKeeper(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	two := r.open(2, 1)
	f := r.create(1, "f", sIFREG)
	r.as(two, Op{Kind: OpKeep, Ino: 1}, errs.IsDir)
	r.as(two, Op{Kind: OpKeep, Ino: f}, 0)
	r.check() // with a name it has no keeper
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "f", Keep: []ids.Session{r.session}})
	r.as(two, Op{Kind: OpKeep, Ino: f}, 0)
	r.as(two, Op{Kind: OpKeep, Ino: f}, 0)
	if res := r.apply(Command{End: r.session}); len(res.Ops) != 0 {
		t.Fatalf("%+v", res)
	}
	r.check()
	if res := r.as(two, Op{Kind: OpDrop, Ino: f}, 0); !slices.Equal(res.Gone, []ids.Inode{f}) {
		t.Fatalf("%+v", res)
	}
	r.as(two, Op{Kind: OpKeep, Ino: f}, errs.NotFound)
	r.check()
	r.replay()
}

func TestPassIsGolden(t *testing.T) {
	p := []Pass{{From: Lock{Kind: LockFlock, Session: 3, Owner: 4, End: 5, Type: unix.F_WRLCK, Heir: 6}, Owner: 7, Pid: 8}}
	const want = "83a301100202181b81a301a7010202030304040005050601080602070308a10111a10112"
	if got := hex.EncodeToString(wire.MustMarshal([]Op{{Kind: OpInherit, Ino: 2, Passes: p}, {Kind: OpSucceed}, {Kind: OpKeep}})); got != want {
		t.Errorf("the operations are %s, were %s", got, want)
	}
}
