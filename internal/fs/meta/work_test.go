package meta

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func TestClientCannotSplitLocksWithoutLimit(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	b := r.db.NewIndexedBatch()
	defer b.Close()
	tx := &txn{store: newStore(b, b, space), session: r.session, nodes: map[ids.Inode]*node{}}
	tx.authorizeAs(&User{UID: 1})
	locks := make([]Lock, maxSplitLocks)
	for i := range locks {
		locks[i] = Lock{Kind: LockPosix, Session: r.session, Owner: uint64(i), End: 2, Type: unix.F_RDLCK}
	}
	tx.saveLocks(1, locks)
	unlock := func(start, end uint64) errs.Class {
		return tx.setLock(&Op{Kind: OpSetLock, Ino: 1, Lock: &Lock{Kind: LockPosix, Start: start, End: end, Type: unix.F_UNLCK}}).class
	}
	if split, whole := unlock(1, 1), unlock(0, 2); split != errs.TooLarge || whole != 0 {
		t.Errorf("splitting a lock: %v; releasing it: %v", split, whole)
	}
}
