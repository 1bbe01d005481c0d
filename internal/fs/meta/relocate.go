package meta

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// MaxMoves is the number of moves in one Relocate at most.
const MaxMoves = 1024

// Relocate points extents at copies of their bytes, so that blocks with few live bytes can be collected.
type Relocate struct {
	Moves []Move `cbor:"1,keyasint"`
	Freed uint64 `cbor:"2,keyasint,omitempty"` // only in entries of rules 2, and ignored
}

// Move states that block To holds, from byte At on, the bytes that Old names. Blocks never change, so the
// statement stays true whatever happens to the file: a move needs no version and no lease. It applies to what
// is left of Old when the command is applied, in the file and in its snapshots.
type Move struct {
	Ino ids.Inode     `cbor:"1,keyasint"`
	Old Extent        `cbor:"2,keyasint"`
	To  ids.BlockName `cbor:"3,keyasint"`
	At  uint32        `cbor:"4,keyasint,omitempty"`
}

// check judges the command's form.
func (c *Relocate) check() error {
	if len(c.Moves) > MaxMoves {
		return errs.E(errs.TooLarge, "command", "", "%d moves, limit %d", len(c.Moves), MaxMoves)
	}
	for i := range c.Moves {
		m := &c.Moves[i]
		if m.Old.Block == nil || m.Old.check().refused() || uint64(m.At)+uint64(m.Old.Len) > ids.MaxBlock {
			return errs.E(errs.Invalid, "command", "", "malformed move of inode %d at %d", m.Ino, m.Old.Off)
		}
	}
	return nil
}

// relocate is Command.Relocate. Like a fold it keeps nothing for snapshots, because every key still means the
// same bytes. It also changes the extents that snapshots keep, so they go on sharing blocks with the present.
func (t *txn) relocate(c *Relocate) *Results {
	t.moveBelow(t.Key(tagExtent), nil, c.Moves)
	h := t.history()
	if h.counts != nil {
		t.moveKept(c.Moves)
	}
	for _, s := range h.all {
		t.moveBelow(t.kept(s.id, t.Key(tagExtent)), []byte{1}, c.Moves)
	}
	t.counts().Relocations++
	return &Results{}
}

// moveBelow applies moves to the extents whose keys begin with prefix and whose values begin with head.
func (t *txn) moveBelow(prefix, head []byte, moves []Move) {
	key := func(ino ids.Inode, off uint64) []byte {
		return append(prefix[:len(prefix):len(prefix)], t.Key(tagExtent, uint64(ino), off)[len(t.Prefix)+1:]...)
	}
	it := t.Present(prefix, kv.After(prefix))
	defer it.Close() // its errors are checked after each move
	for i := range moves {
		m := &moves[i]
		it.SetBounds(key(m.Ino, m.Old.Off), key(m.Ino, m.Old.End()))
		for ok := it.First(); ok; ok = it.Next() {
			val, err := it.ValueAndErr()
			if err != nil {
				stateName.FailRead(it.Key(), err)
			}
			t.moveOne(it.Key(), head, val, m)
		}
		if err := it.Error(); err != nil {
			stateName.FailRead(prefix, err)
		}
	}
}

// moveKept applies moves to the extents that snapshots keep, which it finds in the index.
func (t *txn) moveKept(moves []Move) {
	type file struct {
		block ids.BlockName
		ino   ids.Inode
	}
	of, scanned := map[file][]*Move{}, map[ids.BlockName]bool{}
	for i := range moves {
		f := file{*moves[i].Old.Block, moves[i].Ino}
		of[f] = append(of[f], &moves[i])
	}
	for i := range moves {
		block := moves[i].Old.Block
		if scanned[*block] {
			continue
		}
		scanned[*block] = true
		lo := t.blockKey(block, []byte{tagPast})
		t.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
			source := k[nameLen:]
			if !isSource(source) {
				return true
			}
			key, off := t.whole(source), number(source[pastKeyLen+1:], 1)
			for _, m := range of[file{*block, inoOf(source[pastKeyLen+1:])}] {
				if m.Old.Off <= off && off < m.Old.End() {
					if val, _ := t.Get(key); t.moveOne(key, []byte{1}, val, m) {
						break
					}
				}
			}
			return true
		})
	}
}

// moveOne applies a move to an extent's key if the extent still lies within the old one, and reports whether it does.
func (t *txn) moveOne(key, head, val []byte, m *Move) bool {
	if len(val) == 0 { // the snapshot had no such key
		return false
	}
	var e Extent
	t.Decode(key, val[len(head):], &e)
	if e.Block == nil || *e.Block != *m.Old.Block || e.From < m.Old.From || e.From+e.Len > m.Old.From+m.Old.Len {
		return false
	}
	e.Block, e.From = &m.To, m.At+e.From-m.Old.From
	t.Put(key, append(head[:len(head):len(head)], wire.MustMarshal(e)...))
	return true
}
