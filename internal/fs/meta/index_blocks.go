package meta

import (
	"errors"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// deadPart is the dead bytes that compaction leaves in blocks when space is short: 1/deadPart of the live bytes.
	// With the slack of the segments and of compactPart, disk use then stays below 1.3 times the live data.
	deadPart = 12
	// compactPart makes a compaction due after 1/compactPart of the live bytes or of the blocks have changed, so that
	// a block which is overwritten in small pieces is not surveyed for each.
	compactPart = 64
	// compactLeast is the fewest freed bytes that make a compaction due.
	compactLeast = 64 << 10
	// surveyLeast is the fewest queued blocks that make a compaction due.
	surveyLeast = 1024
	// skipReferences is the most references of one block that a listing steps over. Beyond that a seek is cheaper.
	skipReferences = 8
)

// BlockTotals sums up the blocks that a volume references.
type BlockTotals struct {
	Blocks uint64 `cbor:"6,keyasint,omitempty"`
	Live   uint64 `cbor:"7,keyasint,omitempty"`  // bytes, as last surveyed
	Dead   uint64 `cbor:"8,keyasint,omitempty"`  // likewise
	Queued uint64 `cbor:"9,keyasint,omitempty"`  // blocks that wait for a survey
	Freed  uint64 `cbor:"10,keyasint,omitempty"` // bytes that these blocks have lost since the last compaction
}

// Excess returns how many dead bytes compaction should free when space is short.
func (t BlockTotals) Excess() uint64 { return t.Dead - min(t.Dead, t.Live/deadPart) }

// CompactionDue reports whether enough has changed since the last compaction.
func (t BlockTotals) CompactionDue() bool {
	return max(t.Freed, t.Excess()) >= max(compactLeast, t.Live/compactPart) || t.Queued >= max(surveyLeast, t.Blocks/compactPart)
}

// Survey states how many bytes of a block the volume uses, and how many it does not.
type Survey struct {
	Name    ids.BlockName `cbor:"1,keyasint"`
	Live    uint32        `cbor:"2,keyasint,omitempty"`
	Dead    uint32        `cbor:"3,keyasint,omitempty"`
	Changes uint64        `cbor:"4,keyasint,omitempty"` // the block leaves the queue only if it has had no more
}

// blockRecord describes a block that has references.
type blockRecord struct {
	References uint64 `cbor:"1,keyasint"`
	Need       uint32 `cbor:"2,keyasint,omitempty"` // the block is at least so long
	Live       uint32 `cbor:"3,keyasint,omitempty"` // with Dead at least Need
	Dead       uint32 `cbor:"4,keyasint,omitempty"`
	Changes    uint64 `cbor:"5,keyasint,omitempty"` // commands since the last survey; 0: it is not queued
}

// blockRecord returns the zero value for a block without references, or whose record is damaged.
func (s *store) blockRecord(name *ids.BlockName) (r blockRecord) {
	if v, ok := s.Get(s.blockKey(name, nil)); ok && wire.Unmarshal(v, &r) != nil {
		return blockRecord{}
	}
	return r
}

// queuedKey returns the block's key in the queue, or nil if it is not in it.
func (s *store) queuedKey(name *ids.BlockName, r *blockRecord) []byte {
	if r.Changes == 0 {
		return nil
	}
	return append(s.Key(tagQueued), name[:]...)
}

// sparseKey returns the block's key among the sparse blocks, which sort the emptiest first, or nil if it is full.
func (s *store) sparseKey(name *ids.BlockName, r *blockRecord) []byte {
	if r.Dead == 0 {
		return nil
	}
	return append(append(s.Key(tagSparse), byte(uint64(r.Live)<<8/(uint64(r.Live)+uint64(r.Dead)))), name[:]...)
}

// count adds a record to the totals, or with sign -1 subtracts it.
func (t *BlockTotals) count(r *blockRecord, sign int64) {
	if r.References > 0 {
		t.Blocks += uint64(sign)
		t.Live += uint64(sign * int64(r.Live))
		t.Dead += uint64(sign * int64(r.Dead))
		t.Queued += uint64(sign) * min(r.Changes, 1)
	}
}

// changedBlock is a block during a command.
type changedBlock struct {
	blockRecord
	name         ids.BlockName
	stored       blockRecord
	gained, lost uint64 // bytes of references
	added, full  bool   // it has gained a reference, and one that covers a block of the greatest size
}

func (x *indexer) block(name *ids.BlockName) *changedBlock {
	b := x.blocks[*name]
	if b == nil {
		if x.blocks == nil {
			x.blocks = map[ids.BlockName]*changedBlock{}
		}
		r, cached := x.records.get(name)
		if !cached {
			r = x.s.blockRecord(name)
		}
		b = &changedBlock{blockRecord: r, name: *name, stored: r}
		x.blocks[*name], x.changed = b, append(x.changed, b)
	}
	return b
}

func (b *changedBlock) gain(r reference) {
	b.References++
	b.Need = max(b.Need, r.from+r.size)
	b.gained, b.added, b.full = b.gained+uint64(r.size), true, b.full || r.size == ids.MaxBlock
}

func (b *changedBlock) lose(size uint32) {
	b.References--
	b.lost += uint64(size)
}

// needsSurvey reports whether the command may have made the record's Live and Dead wrong. A new block may be longer
// than its references show.
func (b *changedBlock) needsSurvey() bool {
	return b.lost > 0 || b.added && (b.Dead > 0 || b.stored.References == 0 && !b.full)
}

func (x *indexer) survey(s *Survey) {
	if b := x.block(&s.Name); b.References > 0 {
		if b.Live, b.Dead = s.Live, s.Dead; b.Changes == s.Changes {
			b.Changes = 0
		}
	}
}

// flushBlocks writes the records of the changed blocks, and journals those that came or went.
func (x *indexer) flushBlocks() {
	var changes []BlockChange
	for _, b := range x.changed {
		was := b.stored.References > 0
		if b.References == 0 {
			if was || b.added {
				changes = append(changes, BlockChange{b.name, b.Need, true})
			}
			b.blockRecord = blockRecord{}
		} else {
			if !was {
				changes = append(changes, BlockChange{b.name, b.Need, false})
			}
			if b.needsSurvey() {
				b.Changes++
			}
			if !was { // so that what it has lost already counts
				b.gained -= min(b.gained, uint64(b.Need))
			}
			x.Freed += b.lost - min(b.lost, b.gained)
			b.Live = max(b.Live, b.Need-min(b.Need, b.Dead))
		}
		x.save(b)
	}
	x.blocks, x.changed = nil, nil
	if x.complete() {
		x.journal(changes)
	}
}

func (x *indexer) save(b *changedBlock) {
	if b.blockRecord == b.stored {
		return
	}
	x.count(&b.stored, -1)
	x.count(&b.blockRecord, +1)
	if key := x.s.blockKey(&b.name, nil); b.References == 0 {
		x.s.Erase(key)
	} else {
		x.s.Put(key, wire.MustMarshal(&b.blockRecord))
	}
	if b.References > 1 {
		x.records.put(&b.name, b.blockRecord)
	} else {
		x.records.forget(&b.name)
	}
	x.move(x.s.queuedKey(&b.name, &b.stored), x.s.queuedKey(&b.name, &b.blockRecord))
	x.move(x.s.sparseKey(&b.name, &b.stored), x.s.sparseKey(&b.name, &b.blockRecord))
}

// move replaces one empty key by another. Either may be nil.
func (x *indexer) move(from, to []byte) {
	if string(from) == string(to) {
		return
	}
	if from != nil {
		x.s.Erase(from)
	}
	if to != nil {
		x.s.Put(to, nil)
	}
}

// indexState makes s read the present, and returns the state of its index. An empty volume needs no build.
func (s *store) indexState() (state indexState) {
	if s.Overlay = nil; !s.Load(s.Key(tagIndex), &state) {
		for _, tag := range sourceTags {
			s.Scan(s.Key(tag), kv.After(s.Key(tag)), func(_, _ []byte) bool { state.Cursor = string(sourceTags[:1]); return false })
		}
	}
	return state
}

// index returns the state of a complete index, and raises class Busy if there is none.
func (s *store) index() indexState {
	state := s.indexState()
	if !state.complete() {
		kv.Raise(errs.E(errs.Busy, "", "", "the volume's index is being built").WithRemedy("unum status shows the progress"))
	}
	return state
}

// IndexProgress returns an estimate of the percentage of the index that is built. It is 100 only if it is complete.
func (v View) IndexProgress() (percent int, err error) {
	defer kv.Catch(&err)
	s := &v.s
	state := s.indexState()
	if state.complete() {
		return 100, nil
	}
	part := func(of int) int {
		if len(state.Cursor) < 9 {
			return 0
		}
		root := uint64(s.volume.Root())
		return int(min(float64(number([]byte(state.Cursor[1:]), 0)-root)/float64(uint64(s.counters().Next)-root), 1) * float64(of))
	}
	switch state.Cursor[0] {
	case tagInode:
		return part(25), nil
	case tagExtent:
		return 35 + part(64), nil
	}
	return 25, nil
}

// IndexBehind reports whether ChoreIndex is due.
func (v View) IndexBehind() (_ bool, err error) {
	defer kv.Catch(&err)
	state := v.s.indexState()
	return state.behind() || v.s.counters().Remains > 0, nil
}

// References reports for each block whether a file, a snapshot or a transaction references it. After a large deletion
// it can stay true until the leader has done ChoreIndex. Like all queries of the index, it needs a reader that gives one
// moment, and fails with class Busy while the index is being built.
func (v View) References(names []ids.BlockName) (has []bool, err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.index()
	has = make([]bool, len(names))
	for i := range names {
		// A false answer deletes data, so it takes both a missing record and no reference.
		key := s.blockKey(&names[i], nil)
		if has[i] = s.Has(key); !has[i] {
			s.Scan(key, kv.After(key), func(_, _ []byte) bool { has[i] = true; return false })
		}
	}
	return has, nil
}

func nameOf(k []byte) ids.BlockName {
	if len(k) < nameLen {
		stateName.Fail(errs.Corrupt, k, errors.New("short key"))
	}
	return ids.BlockName(k)
}

// Blocks yields each referenced block once, in ascending order from the given name on, until yield returns false. The
// block has at least size bytes.
func (v View) Blocks(from ids.BlockName, yield func(name ids.BlockName, size uint32) bool) (err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.index()
	lo := s.blockKey(&from, nil)
	it := s.Present(lo, kv.After(s.Key(tagReference)))
	defer it.Close() // it.Error reports the same error below
	for ok := it.First(); ok; {
		k := it.Key()[len(s.Prefix)+1:]
		val, err := it.ValueAndErr()
		if err != nil {
			stateName.FailRead(it.Key(), err)
		}
		name := nameOf(k)
		var r blockRecord
		if len(k) > nameLen { // the record is missing
			from, size := decodeSpan(val)
			r.Need = from + size
		} else {
			s.Decode(k, val, &r)
		}
		if !yield(name, r.Need) {
			return nil
		}
		if r.References > skipReferences {
			ok = it.SeekGE(kv.After(s.blockKey(&name, nil)))
			continue
		}
		for ok = it.Next(); ok && nameOf(it.Key()[len(s.Prefix)+1:]) == name; {
			ok = it.Next()
		}
	}
	if err := it.Error(); err != nil {
		stateName.FailRead(lo, err)
	}
	return nil
}

// BlockTotals returns the totals of the index.
func (v View) BlockTotals() (_ BlockTotals, err error) {
	defer kv.Catch(&err)
	return v.s.index().BlockTotals, nil
}

// QueuedBlocks returns the last surveys of up to limit blocks that need a new one. It starts at the position from, of
// which nil is the first, and returns the next position, or nil at the end.
func (v View) QueuedBlocks(from []byte, limit int) (_ []Survey, next []byte, err error) {
	return v.surveys(tagQueued, from, limit)
}

// SparseBlocks is QueuedBlocks for the blocks that have dead bytes, the emptiest first.
func (v View) SparseBlocks(from []byte, limit int) (_ []Survey, next []byte, err error) {
	return v.surveys(tagSparse, from, limit)
}

func (v View) surveys(tag byte, from []byte, limit int) (out []Survey, next []byte, err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.index()
	s.Scan(append(s.Key(tag), from...), kv.After(s.Key(tag)), func(k, _ []byte) bool {
		if len(out) == limit {
			next = append(next, k...)
			return false
		}
		name := nameOf(k[max(0, len(k)-nameLen):])
		r := s.blockRecord(&name)
		out = append(out, Survey{Name: name, Live: r.Live, Dead: r.Dead, Changes: r.Changes})
		return true
	})
	return out, next, nil
}

// BlockExtents yields the extents of files and snapshots that reference a block, until yield returns false. A
// transaction's pin has inode 0.
func (v View) BlockExtents(name ids.BlockName, yield func(ino ids.Inode, e Extent) bool) (err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.Overlay = nil
	key := s.blockKey(&name, nil)
	s.Scan(append(key, 0), kv.After(key), func(k, val []byte) bool {
		e, ino, source := Extent{Block: &name}, ids.Inode(0), k[nameLen:]
		if e.From, e.Len = decodeSpan(val); isSource(source) && source[0] != tagStaged {
			source = source[len(source)-extentKeyLen+1:]
			ino, e.Off = inoOf(source), number(source, 1)
		}
		return yield(ino, e)
	})
	return nil
}
