package meta

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// wantOverhead compares the volume's and an owner's usage.
func (r *replica) wantOverhead(when string, uid uint32, want uint64) {
	r.t.Helper()
	all, err := r.view().Stat()
	owner, _ := r.view().OwnerUsage(uid)
	if err != nil || all.Charged() != want || owner.Bytes != want || all.Bytes != 0 {
		r.t.Fatalf("%s: the volume has %+v and the owner %+v, want %d: %v", when, all, owner, want, err)
	}
	flawless(r.t, r.view())
}

func xattrOf(ino ids.Inode, name string, size int) Op {
	return Op{Kind: OpSetXattr, Ino: ino, Name: name, Value: make([]byte, size)}
}

func TestOverheadIsCounted(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	f := r.create(1, "f", sIFREG)
	r.must(xattrOf(f, "user.a", 100))
	r.must(Op{Kind: OpLink, Ino: f, Parent: 1, Name: "g"})
	r.wantOverhead("a small attribute and a second name", 0, 0)
	r.must(xattrOf(f, "user.a", 10_000))
	large := XattrExtras("user.a", 10_000) - freeExtras
	r.wantOverhead("a large attribute", 0, large+LinkExtras)
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "g"})
	r.must(Op{Kind: OpSetAttr, Ino: f, Mask: SetUid, Uid: 7})
	r.wantOverhead("one name and another owner", 7, large)
	r.indexCommand(IndexCommand{Rebuild: true})
	r.catchUp()
	r.wantOverhead("a new index", 7, large)
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "f"})
	r.must(Op{Kind: OpCreate, Parent: 1, Name: "link", Mode: sIFLNK, Uid: 7, Target: strings.Repeat("x", MaxTarget)})
	r.wantOverhead("a long target in its place", 7, MaxTarget-freeExtras)
	r.replay()
}

func TestOverheadOfAnEarlierRelease(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	old := func(op Op) { r.apply(Command{Rules: Rules05, Session: r.session, Ops: []Op{op}}) }
	f, g := r.create(1, "f", sIFREG), r.create(1, "g", sIFREG)
	old(xattrOf(f, "user.a", 5000))
	old(xattrOf(g, "user.a", 5000))
	r.wantOverhead("before the finalization", 0, 0)
	r.must(Op{Kind: OpRemoveXattr, Ino: g, Name: "user.a"})
	r.wantOverhead("after removing what was not counted", 0, 0)
	r.must(xattrOf(f, "user.b", 1))
	r.wantOverhead("after growth", 0, XattrExtras("user.a", 5000)+XattrExtras("user.b", 1)-freeExtras)
	old(Op{Kind: OpRemoveXattr, Ino: f, Name: "user.a"})
	r.wantOverhead("under a leader that has not heard of the finalization", 0, 0)
}

func TestOverheadFollowsRandomChanges(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	rnd := rand.New(rand.NewPCG(1, 2))
	acl := slices.Concat([]uint16{tagUserObj, 7}, slices.Repeat([]uint16{tagUser, 7}, 80), []uint16{tagGroupObj, 7, tagMask, 7, tagOther, 0})
	dir := r.create(1, "dir", sIFDIR|0o755)
	r.must(Op{Kind: OpSetXattr, Ino: dir, Name: DefaultList, Value: list(acl...)})
	name := func() string { return fmt.Sprint("user.", rnd.IntN(4)) }
	for round := range 300 {
		var ops []Op
		for range 1 + rnd.IntN(4) {
			parent, ino := []ids.Inode{1, dir}[rnd.IntN(2)], new(r.view().s).counters().Next-ids.Inode(rnd.IntN(4))
			ops = append(ops, []Op{
				{Kind: OpCreate, Parent: parent, Name: name(), Mode: sIFREG},
				{Kind: OpLink, Parent: parent, Name: name(), Ino: ino},
				{Kind: OpUnlink, Parent: parent, Name: name()},
				{Kind: OpRename, Parent: parent, Name: name(), ToParent: 1, ToName: name()},
				{Kind: OpRemoveXattr, Ino: ino, Name: name()},
				xattrOf(ino, name(), rnd.IntN(2*freeExtras)),
			}[rnd.IntN(6)])
		}
		r.ops(r.session, ops...)
		s, want := new(r.view().s), uint64(0)
		for ino := dir; ino < s.counters().Next; ino++ {
			if n, ok := s.inode(ino); ok {
				want += Overhead(s.countExtras(&n))
			}
		}
		r.wantOverhead(fmt.Sprint("round ", round), 0, want)
	}
}
