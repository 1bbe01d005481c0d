package meta

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// maxPrepared bounds a volume's prepared transactions, because each command is checked against all of them.
const maxPrepared = 64

// TxExclusion says which transactions cannot be prepared beside one, apart from those that change the same inodes.
type TxExclusion uint8

// The exclusions. The numbers are on disk.
const (
	TxExcludesNone  TxExclusion = iota
	TxExcludesQuota             // those with the same exclusion: both would count on the same unused quota
	TxExcludesAll
)

// Conflicts reports whether two transactions exclude each other.
func (a TxExclusion) Conflicts(b TxExclusion) bool {
	return a == TxExcludesAll || b == TxExcludesAll || a == TxExcludesQuota && b == TxExcludesQuota
}

// allPrepared returns the prepared transactions in a new slice.
func (c *counters) allPrepared() []TxID {
	if c.Prepared == nil {
		return nil
	}
	return append([]TxID{*c.Prepared}, c.AlsoPrepared...)
}

func (c *counters) setPrepared(all []TxID) {
	if c.Prepared, c.AlsoPrepared = nil, nil; len(all) > 0 {
		c.Prepared, c.AlsoPrepared = &all[0], all[1:]
	}
}

func (c *counters) prepared(id TxID) bool { return slices.Contains(c.allPrepared(), id) }

func (t *txn) unprepare(id TxID) {
	if t.known().prepared(id) {
		t.counts().setPrepared(slices.DeleteFunc(t.known().allPrepared(), func(x TxID) bool { return x == id }))
	}
}

// mayPrepare reports whether a transaction is independent of the prepared ones. The leader has checked the same.
func (t *txn) mayPrepare(c *TxCommand, rec *TxRecord) bool {
	others := t.known().allPrepared()
	if len(others) >= maxPrepared || len(others) > 0 && t.rules < txConcurrentRules {
		return false
	}
	last := rec.Existing(c.Ops)
	return !slices.ContainsFunc(others, func(id TxID) bool {
		other, few, many := t.txRecord(id), c.ID, id
		if other.Chunks < rec.Chunks {
			few, many = id, c.ID
		}
		return c.Excludes.Conflicts(other.Excludes) || other.Chunks > 0 &&
			(slices.ContainsFunc(last, func(ino ids.Inode) bool { return t.txHolds(id, ino) }) || t.txOverlap(few, many))
	})
}

// txHolds reports whether a transaction's staged operations name an existing inode.
func (s *store) txHolds(id TxID, ino ids.Inode) bool {
	return s.Has(s.txKey(tagStaged, id, stagedHold, uint64(ino)))
}

// txOverlap reports whether two transactions have staged operations on one inode. It reads all inodes of the first.
func (s *store) txOverlap(a, b TxID) (overlap bool) {
	lo := s.txKey(tagStaged, a, stagedHold)
	s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		overlap = s.txHolds(b, ids.Inode(number(k, 5)))
		return !overlap
	})
	return overlap
}

// checkHolds refuses a session's command that changes or tests an inode of a prepared transaction.
func (t *txn) checkHolds(c *Command) *Results {
	if !slices.ContainsFunc(t.known().allPrepared(), func(id TxID) bool { return t.disturbs(c, id) }) {
		return nil
	}
	r := committing()
	r.Index = t.index
	return r
}

func (t *txn) disturbs(c *Command, id TxID) bool {
	rec := t.txRecord(id)
	held := func(inos ...ids.Inode) bool {
		return slices.ContainsFunc(inos, func(ino ids.Inode) bool {
			return ino != 0 && (rec.Reserved(ino) || rec.Chunks > 0 && t.txHolds(id, ino))
		})
	}
	changes := func(op Op) bool {
		switch op.Kind {
		case OpAccess, OpDrop, OpKeep, OpReserve, OpSetLock, OpReclaim, OpInherit, OpSucceed:
			return false
		case OpUnlink, OpRmdir, OpRename:
			if op.Ino == 0 && (rec.Chunks > 0 || t.rules < txConcurrentRules) { // it could be any inode
				return true
			}
		}
		return op.Kind == OpRetire || held(op.Ino, op.Parent, op.ToIno, op.ToParent)
	}
	return slices.ContainsFunc(c.Ops, changes) || slices.ContainsFunc(c.Guards, func(g Guard) bool { return held(g.Ino, g.Parent) })
}
