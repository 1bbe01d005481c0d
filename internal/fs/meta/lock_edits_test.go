package meta

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

func byteLock(ino ids.Inode, at uint64, typ uint32) Op {
	return Op{Kind: OpSetLock, Ino: ino, Lock: &Lock{Kind: LockPosix, Owner: 1, Start: at, End: at, Type: typ}}
}

func TestCommandWritesAFilesLocksOnce(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	files := []ids.Inode{r.create(1, "a", sIFREG), r.create(1, "b", sIFREG)}
	const each = 512
	var ops []Op
	for i := range uint64(2 * each) {
		ops = append(ops, byteLock(files[i%2], i, unix.F_WRLCK))
	}
	b := r.db.NewIndexedBatch()
	defer b.Close()
	r.m.ApplyTo(b, space, r.index+1, wire.MustMarshal(Command{Session: r.session, Ops: ops, Rules: Rules}))
	if b.Len() > 64*len(ops) {
		t.Errorf("%d locks have written %d bytes", len(ops), b.Len())
	}
	for _, f := range files {
		if locks, err := NewView(b, space).Locks(f); len(locks) != each {
			t.Errorf("%d locks: %v", len(locks), err)
		}
	}
}

// Release 0.5 writes the record for each change, and its replicas must reach the same state.
func TestLocksOfOneCommandEqualThoseOfMany(t *testing.T) {
	state := func(together bool) string {
		r := newReplica(t)
		defer r.close()
		kept, freed, removed := r.create(1, "kept", sIFREG), r.create(1, "freed", sIFREG), r.create(1, "removed", sIFREG)
		r.must(byteLock(freed, 0, unix.F_RDLCK))
		ops := []Op{byteLock(kept, 4, unix.F_WRLCK), byteLock(removed, 0, unix.F_WRLCK), byteLock(freed, 0, unix.F_UNLCK), byteLock(kept, 2, unix.F_RDLCK),
			{Kind: OpUnlink, Parent: 1, Name: "removed"}, byteLock(removed, 1, unix.F_UNLCK), byteLock(kept, 3, unix.F_WRLCK)}
		if together {
			r.ops(r.session, ops...)
			ops = nil
		}
		for _, op := range ops {
			r.must(op)
		}
		r.check()
		return r.dumpBut(tagDone, tagSession)
	}
	if one, many := state(true), state(false); one != many {
		t.Errorf("one command leaves\n%s\nand several leave\n%s", one, many)
	}
}
