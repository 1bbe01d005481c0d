package meta

import (
	"encoding/binary"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// indexRules are the first Rules with an index.
	indexRules = 3
	// promptSteps is how many steps' worth of references a command removes itself. It defers the rest, because each
	// removal reads and writes a random key.
	promptSteps = 2
	// maxDeferredSteps bounds the removals that one command defers: four million, or 200 MB of its batch. A command
	// that removes more starts a sweep, which compares all references of the index with their sources.
	maxDeferredSteps = 2048
	// MaxIndexItems bounds each list of an IndexCommand.
	MaxIndexItems = 4096
)

// indexTags are the families of keys that the index derives from the others.
var indexTags = []byte{tagReference, tagJournal, tagDeferred, tagQueued, tagSparse, tagInline, tagOwner, tagVersion, tagName}

// sourceTags are the families that a build reads, in the order of their keys.
var sourceTags = []byte{tagInode, tagPast, tagSnapshot, tagStaged, tagExtent}

// Chores is a set of background tasks that a volume needs from its leader.
type Chores uint8

// The chores.
const (
	ChoreIndex     Chores = 1 << iota // propose IndexCommands until it is no longer due
	ChoreSnapshots                    // finish dropping snapshots
	ChorePack                         // move inline data to blocks
	ChoreCompact                      // rewrite sparse blocks

	AllChores = ChoreIndex | ChoreSnapshots | ChorePack | ChoreCompact
)

// IndexCommand does one step of a build, of deferred removals or of a sweep, and records what the leader has found out.
type IndexCommand struct {
	Rebuild bool `cbor:"1,keyasint,omitempty"` // discard the index first

	Packed   []FileVersion `cbor:"2,keyasint,omitempty"` // files that have no inline data worth moving
	Surveyed []Survey      `cbor:"3,keyasint,omitempty"`
	Handled  uint64        `cbor:"4,keyasint,omitempty"` // the part of BlockTotals.Freed that a compaction has dealt with
	Examined uint64        `cbor:"5,keyasint,omitempty"` // the part of View.InlineBytes that the leader has dealt with
}

// FileVersion is a file at one Attr.Version.
type FileVersion struct {
	Ino     ids.Inode `cbor:"1,keyasint"`
	Version uint64    `cbor:"2,keyasint,omitempty"`
}

// checkIndex checks the form of an IndexCommand.
func (c *Command) checkIndex() error {
	switch x := c.Index; {
	case x == nil:
	case c.Rules < indexRules:
		return errs.E(errs.Invalid, "command", "", "rules %d have no index", c.Rules)
	case len(x.Packed) > MaxIndexItems || len(x.Surveyed) > MaxIndexItems:
		return errs.E(errs.TooLarge, "command", "", "%d files and %d blocks, limit %d", len(x.Packed), len(x.Surveyed), MaxIndexItems)
	case slices.ContainsFunc(x.Surveyed, func(s Survey) bool { return uint64(s.Live)+uint64(s.Dead) > ids.MaxBlock }):
		return errs.E(errs.Invalid, "command", "", "a block of more than %d bytes", ids.MaxBlock)
	}
	return nil
}

// indexState is the record of an index that is complete or being built.
type indexState struct {
	Cursor string `cbor:"1,keyasint,omitempty"` // the next key that the build reads; empty once it is complete

	Head uint64 `cbor:"2,keyasint,omitempty"` // the journal's last sequence number
	Tail uint64 `cbor:"3,keyasint,omitempty"` // the position up to which it is trimmed

	// The records of deferred removals have the numbers from Drained up to Deferred.
	Drained  uint64 `cbor:"4,keyasint,omitempty"`
	Deferred uint64 `cbor:"5,keyasint,omitempty"`

	BlockTotals
	snapshotCounts

	Inline uint64 `cbor:"11,keyasint,omitempty"` // see View.InlineBytes

	Sweep string `cbor:"14,keyasint,omitempty"` // the next key that a sweep reads; empty if none is under way
}

func (s *indexState) complete() bool { return s.Cursor == "" }

// surplus reports whether the index may have references that their sources no longer hold.
func (s *indexState) surplus() bool { return s.Drained < s.Deferred || s.Sweep != "" }

func (s *indexState) behind() bool { return !s.complete() || s.surplus() }

// reference is one use of a block: by an extent of a file or of a snapshot, or by a transaction's pin.
type reference struct {
	name       ids.BlockName
	from, size uint32
}

func (r reference) value() []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(make([]byte, 0, 8), r.from), r.size)
}

// decodeSpan reads the value of a reference's key. The index is derived, so damage in it must not stop a replica.
func decodeSpan(v []byte) (from, size uint32) {
	if len(v) != 8 {
		return 0, 0
	}
	return binary.BigEndian.Uint32(v), binary.BigEndian.Uint32(v[4:])
}

// Lengths of keys without the group's prefix.
const (
	extentKeyLen = 1 + 2*8                   // of an extent
	pastKeyLen   = 1 + 8                     // of what precedes a key that a snapshot keeps
	pinKeyLen    = 1 + 5*8 + nameLen         // of a pin
	nameLen      = len(ids.BlockName{})      // of a block's name
	keptKeyLen   = pastKeyLen + extentKeyLen // of an extent that a snapshot keeps
)

// isSource reports whether a key, without the group's prefix, can hold a reference.
func isSource(key []byte) bool {
	switch key[0] {
	case tagExtent:
		return len(key) == extentKeyLen
	case tagPast:
		return len(key) == keptKeyLen && key[pastKeyLen] == tagExtent
	case tagStaged:
		return len(key) == pinKeyLen && number(key[1:], 4) == stagedPin
	}
	return false
}

// referenceOf returns the reference that a source key holds, or else the size of its inline data. An extent that cannot be decoded holds none: Check
// reports it.
func referenceOf(source, value []byte) (r reference, holds, inline bool) {
	switch source[0] {
	case tagStaged:
		r.name = ids.BlockName(source[pinKeyLen-nameLen:])
		_ = wire.Unmarshal(value, &r.size) // the name protects the block even without its size
		return r, true, false
	case tagPast:
		if value, holds = pastValue(value); !holds {
			return r, false, false
		}
	}
	var e Extent
	if wire.Unmarshal(value, &e) != nil {
		e.Block = nil
	}
	return e.reference()
}

// reference is referenceOf for a decoded extent.
func (e *Extent) reference() (r reference, holds, inline bool) {
	if e.Block == nil {
		return reference{size: e.Len}, false, e.Data != nil
	}
	return reference{*e.Block, e.From, e.Len}, true, false
}

// blockKey returns the key of a block's record, or with a source that of one of its references.
func (s *store) blockKey(name *ids.BlockName, source []byte) []byte {
	k := make([]byte, 0, len(s.Prefix)+1+nameLen+len(source))
	return append(append(append(append(k, s.Prefix...), tagReference), name[:]...), source...)
}

// whole returns a key with the group's prefix.
func (s *store) whole(key []byte) []byte { return slices.Concat(s.Prefix, key) }

// holds reports whether a source key references a block.
func (s *store) holds(source []byte, name *ids.BlockName) bool {
	v, ok := s.Get(s.whole(source))
	if !ok || !isSource(source) {
		return false
	}
	r, ok, _ := referenceOf(source, v)
	return ok && r.name == *name
}

// indexer maintains the index during one command. It stands between the command and the batch, so that no write can
// bypass it. Adding and removing a reference are idempotent, so it works alike before and after a build's cursor.
type indexer struct {
	pebble.Writer       // the batch
	s             store // writes to the batch directly
	indexState
	stored indexState
	step   int    // keys: stepKeys
	entry  uint64 // the command's index in the log

	blocks  map[ids.BlockName]*changedBlock // never ranged over
	changed []*changedBlock
	records *recordRun
	owners  []OwnerUsage // changes, modulo 2^64

	removed  int    // references, deferred ones included
	deferred []byte // the record that is being filled
	inlined  []InlineWrite
	nodes    map[ids.Inode]*node // the command's
}

// openIndex makes t maintain the volume's index, if it has one.
func (t *txn) openIndex() {
	var state indexState
	if t.Load(t.Key(tagIndex), &state) {
		t.attach(state)
	}
}

func (t *txn) attach(state indexState) {
	t.indexer = &indexer{Writer: t.Writer, s: t.store, indexState: state, stored: state, step: t.most, entry: t.index, nodes: t.nodes, records: t.records}
	t.Writer = t.indexer
	t.room = min(t.room, maxKeptIndexed)
}

// startIndex begins the first build. On a new or small volume that is all of it.
func (t *txn) startIndex() {
	t.attach(indexState{Cursor: string(sourceTags[:1])})
	t.indexer.build()
	t.Put(t.Key(tagIndex), wire.MustMarshal(&t.indexer.indexState))
}

// indexStep is Command.Index.
func (t *txn) indexStep(c *IndexCommand) *Results {
	x := t.indexer
	t.chore = true
	if c.Rebuild {
		x.restart()
	}
	for _, f := range c.Packed {
		if n := t.node(f.Ino); n == nil || n.Attr.Version == f.Version {
			t.Erase(t.Key(tagInline, uint64(f.Ino)))
		}
	}
	for i := range c.Surveyed {
		x.survey(&c.Surveyed[i])
	}
	x.Freed -= min(x.Freed, c.Handled)
	x.Inline -= min(x.Inline, c.Examined)
	switch {
	case !x.complete():
		x.build()
	case x.Drained < x.Deferred:
		x.drain()
	case x.Sweep != "":
		x.sweep()
	}
	t.known() // makes ApplyTo continue with the remains of removed files
	return &Results{}
}

// closeIndex writes what the command has changed in the index, and returns the chores that are due.
func (t *txn) closeIndex() (due Chores) {
	x := t.indexer
	if x.overflowed() {
		x.Sweep = string(rune(tagReference))
	}
	x.flushDeferred()
	x.flushBlocks()
	x.flushOwners()
	if x.indexState != x.stored {
		x.s.Put(x.s.Key(tagIndex), wire.MustMarshal(&x.indexState))
	}
	if x.behind() || (t.seen != nil || t.count != nil) && t.known().Remains > 0 {
		due |= ChoreIndex
	}
	if x.complete() && (len(x.inlined) > 0 || x.Inline > 0 && !x.stored.complete()) {
		due |= ChorePack
	}
	if x.complete() && x.CompactionDue() {
		due |= ChoreCompact
	}
	return due
}

// Set implements pebble.Writer.
func (x *indexer) Set(key, value []byte, o *pebble.WriteOptions) error {
	source := key[len(x.s.Prefix):]
	if x.listSnapshotKey(source, value, true); isSource(source) {
		old, had := x.stale(key)
		if r, has := x.add(source, value); had && (!has || r.name != old.name) {
			x.remove(&old.name, source)
		}
	}
	return x.Writer.Set(key, value, o)
}

// Delete implements pebble.Writer.
func (x *indexer) Delete(key []byte, o *pebble.WriteOptions) error {
	source := key[len(x.s.Prefix):]
	var record []byte
	if source[0] == tagSnapshot {
		record, _ = x.s.Get(key)
	}
	if x.listSnapshotKey(source, record, false); isSource(source) {
		if old, had := x.stale(key); had {
			x.remove(&old.name, source)
		}
	}
	return x.Writer.Delete(key, o)
}

// DeleteRange implements pebble.Writer, for a range within one family.
func (x *indexer) DeleteRange(lo, hi []byte, o *pebble.WriteOptions) error {
	if source := []byte{lo[len(x.s.Prefix)]}; slices.Contains(sourceTags, source[0]) {
		x.s.Scan(lo, hi, func(k, v []byte) bool {
			source = append(source[:1], k...)
			if x.listSnapshotKey(source, v, false); isSource(source) {
				if old, had, _ := referenceOf(source, v); had {
					x.remove(&old.name, source)
				}
			}
			return !x.overflowed() || source[0] != tagExtent // the sweep does not cover the lists of snapshots
		})
	}
	return x.Writer.DeleteRange(lo, hi, o)
}

// stale returns the reference of a source key that is about to change.
func (x *indexer) stale(key []byte) (r reference, had bool) {
	if v, ok := x.s.Get(key); ok {
		r, had, _ = referenceOf(key[len(x.s.Prefix):], v)
	}
	return r, had
}

// add enters a source key into the index.
func (x *indexer) add(source, value []byte) (r reference, holds bool) {
	r, holds, inline := referenceOf(source, value)
	if inline && source[0] == tagExtent {
		x.addInline(source, r.size)
	}
	if holds {
		x.addReference(source, r, true)
	}
	return r, holds
}

func (x *indexer) addInline(source []byte, size uint32) {
	ino, off := inoOf(source[1:]), number(source[1:], 1)
	if n := len(x.inlined); n == 0 || x.inlined[n-1].Ino != ino {
		key := x.s.Key(tagInline, uint64(ino))
		empty := x.nodes[ino] != nil && x.nodes[ino].storedAlloc == 0 // saves a read for each new file
		x.inlined = append(x.inlined, InlineWrite{Ino: ino, Older: !empty && (!x.complete() || x.s.Has(key))})
		x.s.Put(key, nil)
	}
	x.Inline += uint64(size)
	x.inlined[len(x.inlined)-1].add(Range{off, off + uint64(size)})
}

func (x *indexer) addReference(source []byte, r reference, mayExist bool) {
	b, key := x.block(&r.name), x.s.blockKey(&r.name, source)
	if mayExist {
		x.uncount(b, key)
	}
	x.s.Put(key, r.value())
	b.gain(r)
}

// insertExtent is Set for an extent whose key is free or has inline data, so it reads no old value. If that is wrong,
// the index has too many references, never too few.
func (x *indexer) insertExtent(key []byte, e *Extent) {
	source := key[len(x.s.Prefix):]
	if r, holds, inline := e.reference(); holds {
		x.addReference(source, r, x.behind() || x.defers())
	} else if inline {
		x.addInline(source, r.size)
	}
	x.s.Put(key, wire.MustMarshal(e))
}

// deleteExtent is Delete for an extent that the caller has just read. A complete index has its reference, with
// its length, so that is not looked up either.
func (x *indexer) deleteExtent(key []byte, e *Extent) {
	if source := key[len(x.s.Prefix):]; e.Block != nil && !x.postpone(e.Block, source) {
		if b := x.block(e.Block); x.complete() && b.References > 0 {
			b.lose(e.Len)
			x.s.Erase(x.s.blockKey(e.Block, source))
		} else {
			x.erase(e.Block, source)
		}
	}
	x.s.Erase(key)
}

// uncount takes a reference out of its block's record, and reports whether the index has it.
func (x *indexer) uncount(b *changedBlock, key []byte) bool {
	if b.References == 0 {
		return false
	}
	v, ok := x.s.Get(key)
	if ok {
		_, size := decodeSpan(v)
		b.lose(size)
	}
	return ok
}

// remove takes a reference out of the index, now or in a later step.
func (x *indexer) remove(name *ids.BlockName, source []byte) {
	if !x.postpone(name, source) {
		x.erase(name, source)
	}
}

// postpone counts the removal of a reference, and reports whether it has left it to a later step.
func (x *indexer) postpone(name *ids.BlockName, source []byte) bool {
	if x.removed++; x.defers() && !x.overflowed() {
		x.deferred = append(append(append(x.deferred, name[:]...), byte(len(source))), source...)
		if x.removed%x.step == 0 {
			x.flushDeferred()
		}
	}
	return x.defers()
}

// defers reports whether the command has removed more references than it erases itself.
func (x *indexer) defers() bool { return x.removed > promptSteps*x.step }

func (x *indexer) overflowed() bool { return x.removed > (promptSteps+maxDeferredSteps)*x.step }

func (x *indexer) erase(name *ids.BlockName, source []byte) {
	if key := x.s.blockKey(name, source); x.uncount(x.block(name), key) {
		x.s.Erase(key)
	}
}

func (x *indexer) flushDeferred() {
	if len(x.deferred) > 0 {
		x.s.Put(x.s.Key(tagDeferred, x.Deferred), x.deferred)
		x.Deferred, x.deferred = x.Deferred+1, x.deferred[:0]
	}
}

// drain carries out the oldest record of deferred removals, except for references that have come back.
func (x *indexer) drain() {
	key := x.s.Key(tagDeferred, x.Drained)
	v, _ := x.s.Get(key)
	for len(v) > nameLen && v[nameLen] > 0 && len(v) > nameLen+int(v[nameLen]) {
		name, source := ids.BlockName(v), v[nameLen+1:][:v[nameLen]]
		if !x.s.holds(source, &name) {
			x.erase(&name, source)
		}
		v = v[nameLen+1+len(source):]
	}
	x.s.Erase(key)
	x.Drained++
}

// sweep removes those of the next references that their sources no longer hold.
func (x *indexer) sweep() {
	from, keys := x.s.whole([]byte(x.Sweep)), 0
	x.Sweep = ""
	x.s.Scan(from, kv.After(x.s.Key(tagReference)), func(k, _ []byte) bool {
		if keys++; keys > x.step {
			x.Sweep = string(append([]byte{tagReference}, k...))
			return false
		}
		if len(k) > nameLen {
			if name := ids.BlockName(k); !x.s.holds(k[nameLen:], &name) {
				x.erase(&name, k[nameLen:])
			}
		}
		return true
	})
}

// restart discards the index. The journal's head stays, so that sequence numbers keep rising.
func (x *indexer) restart() {
	for _, tag := range indexTags {
		x.s.EraseRange(x.s.Key(tag), kv.After(x.s.Key(tag)))
	}
	x.indexState = indexState{Cursor: string(sourceTags[:1]), Head: x.Head}
	x.blocks, x.changed, x.owners, x.removed, x.deferred = nil, nil, nil, 0, nil
	x.records.end()
}

// build indexes the next keys. It runs before the command changes any inode.
func (x *indexer) build() {
	keys, bytes := 0, 0
	for _, tag := range sourceTags {
		if tag < x.Cursor[0] {
			continue
		}
		source, paused := []byte{tag}, false
		x.s.Scan(x.s.whole([]byte(max(x.Cursor, string(source)))), kv.After(x.s.Key(tag)), func(k, v []byte) bool {
			source = append(source[:1], k...)
			if paused = keys >= x.step || bytes >= stepBytes; paused {
				x.Cursor = string(source)
				return false
			}
			keys, bytes = keys+1, bytes+len(v)
			if x.listSnapshotKey(source, v, true); tag == tagInode {
				x.addInode(inoOf(k), v)
			} else if isSource(source) {
				x.add(source, v)
			}
			return true
		})
		if paused {
			return
		}
	}
	x.flushBlocks()
	x.Cursor, x.Freed = "", x.Live // the sparse blocks are not known yet, so a compaction is due
	if x.Blocks > 0 || x.Head != 0 {
		x.breakJournal()
	}
}
