package meta

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func TestLocksAreNotSplitWithoutLimit(t *testing.T) {
	t.Run("client node", func(t *testing.T) { splitLocks(t, &User{UID: 1}, Rules05, errs.TooLarge) })
	t.Run("trusted node", func(t *testing.T) { splitLocks(t, nil, Rules, errs.TooLarge) })
	t.Run("trusted node beside 0.5", func(t *testing.T) { splitLocks(t, nil, Rules05, 0) })
}

func splitLocks(t *testing.T, user *User, rules uint8, want errs.Class) {
	r := newReplica(t)
	defer r.close()
	b := r.db.NewIndexedBatch()
	defer b.Close()
	tx := &txn{store: newStore(b, b, space), session: r.session, rules: rules, nodes: map[ids.Inode]*node{}}
	tx.authorizeAs(user)
	locks := make([]Lock, maxSplitLocks)
	for i := range locks {
		locks[i] = Lock{Kind: LockPosix, Session: r.session, Owner: uint64(i), End: 2, Type: unix.F_RDLCK}
	}
	tx.saveLocks(1, locks)
	unlock := func(start, end uint64) errs.Class {
		return tx.setLock(&Op{Kind: OpSetLock, Ino: 1, Lock: &Lock{Kind: LockPosix, Start: start, End: end, Type: unix.F_UNLCK}}).class
	}
	if split, whole := unlock(1, 1), unlock(0, 2); split != want || whole != 0 {
		t.Errorf("splitting a lock: %v; releasing it: %v", split, whole)
	}
}
