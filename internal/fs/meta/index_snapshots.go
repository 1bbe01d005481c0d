package meta

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// The index lists the snapshots by name, and the preserved keys by key. So the cost of reading a snapshot, and of
// changing a file, does not grow with the number of snapshots.

// versionTail is the bytes that follow the key in its version's key: a zero, which no name contains, and the snapshot.
const versionTail = 1 + 8

// versionKey returns the key which says that snapshot id preserves a key. That key lacks the group's prefix.
func (s *store) versionKey(key []byte, id uint64) []byte {
	return binary.BigEndian.AppendUint64(append(append(s.Key(tagVersion), key...), 0), id)
}

// versionOf returns the versionKey of a source key, or nil if that is not a preserved key.
func (s *store) versionOf(source []byte) []byte {
	if source[0] != tagPast || len(source) <= pastKeyLen {
		return nil
	}
	return s.versionKey(source[pastKeyLen:], number(source[1:], 0))
}

// nameOfSnapshot returns the entry in the list of names for a snapshot's record, or a nil key for any other source.
func (s *store) nameOfSnapshot(source, value []byte) (key, entry []byte) {
	if source[0] != tagSnapshot || len(source) != 1+8 {
		return nil, nil
	}
	var n snapshot // declared late, because it is allocated and every write comes here
	if wire.Unmarshal(value, &n) != nil {
		return nil, nil
	}
	entry = slices.Clone(source[1:])
	if n.Dropped {
		entry = append(entry, 1)
	}
	return append(s.Key(tagName), n.Name...), entry
}

// snapshotCounts counts the entries in the list of names.
type snapshotCounts struct {
	Snapshots uint64 `cbor:"12,keyasint,omitempty"` // including those that are being dropped
	Dropping  uint64 `cbor:"13,keyasint,omitempty"`
}

func (c *snapshotCounts) countSnapshot(entry []byte, sign int64) {
	if c.Snapshots += uint64(sign); len(entry) > 8 {
		c.Dropping += uint64(sign)
	}
}

// listSnapshotKey enters a preserved key or a snapshot's record into the index, or takes it out.
func (x *indexer) listSnapshotKey(source, value []byte, exists bool) {
	key, entry := x.s.versionOf(source), []byte(nil)
	if key == nil {
		if key, entry = x.s.nameOfSnapshot(source, value); key == nil {
			return
		}
		if old, ok := x.s.Get(key); ok {
			x.countSnapshot(old, -1)
		}
		if exists {
			x.countSnapshot(entry, +1)
		}
	}
	if exists {
		x.s.Put(key, entry)
	} else {
		x.s.Erase(key)
	}
}

// history finds snapshots and their preserved keys: in the index if that is complete, or else by looking at each.
type history struct {
	s      *store // without an overlay
	counts *snapshotCounts
	all    []*snapshot // instead of counts
}

func newHistory(s *store, state *indexState) history {
	if state != nil && state.complete() {
		return history{s: s, counts: &state.snapshotCounts}
	}
	return history{s: s, all: s.snapshots()}
}

// history is valid until the command adds or removes a snapshot's record.
func (t *txn) history() *history {
	if t.past == nil {
		var state *indexState
		if t.indexer != nil {
			state = &t.indexer.indexState
		}
		t.past = new(newHistory(&t.store, state))
	}
	return t.past
}

func (v View) history() history {
	state := v.s.indexState()
	return newHistory(&v.s, &state)
}

func (h *history) count() int {
	if h.counts != nil {
		return int(h.counts.Snapshots)
	}
	return len(h.all)
}

// named returns the snapshot of a name, even one that is being dropped, or nil.
func (h *history) named(name string) *snapshot {
	if h.counts != nil {
		if entry, ok := h.s.Get(append(h.s.Key(tagName), name...)); ok && len(entry) >= 8 {
			if s := h.s.snapshot(number(entry, 0)); s != nil && s.Name == name {
				return s
			}
		}
	} else if i := slices.IndexFunc(h.all, func(s *snapshot) bool { return s.Name == name }); i >= 0 {
		return h.s.snapshot(h.all[i].id)
	}
	return nil
}

// keeper returns the first snapshot in [from, end) that preserves a key, or with last the last one; 0 if none does.
func (h *history) keeper(key []byte, from, end uint64, last bool) (id uint64) {
	s := h.s
	if h.counts == nil {
		for _, o := range h.all {
			if from <= o.id && o.id < end && (last || id == 0) && s.Has(s.kept(o.id, key)) {
				id = o.id
			}
		}
		return id
	}
	hi := s.versionKey(key[len(s.Prefix):], end)
	it := s.Present(s.versionKey(key[len(s.Prefix):], from), hi)
	defer it.Close() // its error is checked below
	if last && it.SeekLT(hi) || !last && it.First() {
		return number(it.Key()[len(hi)-8:], 0)
	}
	if err := it.Error(); err != nil {
		stateName.FailRead(hi, err)
	}
	return 0
}

// at returns the value that a key had at a snapshot.
func (h *history) at(key []byte, id uint64) ([]byte, bool) {
	if id = h.keeper(key, id, math.MaxUint64, false); id != 0 {
		if v, ok := h.s.Get(h.s.kept(id, key)); ok {
			return pastValue(v)
		}
	}
	return h.s.Get(key)
}

// versionIterator yields, for each key of a range that has changed since a snapshot, the preserved key and value that
// the snapshot reads.
type versionIterator struct {
	kv.Cursor // over the versions
	s         *store
	id        uint64
	lo        []byte // without the group's prefix, as is at
	at        []byte
	key       []byte
}

func (h *history) iterate(lo, hi []byte, id uint64) *versionIterator {
	s, n := h.s, len(h.s.Prefix)
	return &versionIterator{Cursor: s.Present(append(s.Key(tagVersion), lo[n:]...), append(s.Key(tagVersion), hi[n:]...)), s: s, id: id, lo: lo[n:]}
}

func (it *versionIterator) First() bool { return it.settle(it.Cursor.First()) }

func (it *versionIterator) Next() bool {
	return it.settle(it.SeekGE(it.s.versionKey(it.at, math.MaxUint64)))
}

// settle moves on to the first version that the snapshot reads.
func (it *versionIterator) settle(valid bool) bool {
	for valid {
		k := it.Cursor.Key()[len(it.s.Prefix)+1:]
		if len(k) <= versionTail {
			valid = it.Cursor.Next()
			continue
		}
		it.at = append(it.at[:0], k[:len(k)-versionTail]...)
		switch id := number(k[len(k)-8:], 0); {
		case bytes.Compare(it.at, it.lo) < 0: // a name with which lo begins
			valid = it.SeekGE(it.s.versionKey(it.at, math.MaxUint64))
		case id < it.id:
			valid = it.SeekGE(it.s.versionKey(it.at, it.id))
		default:
			it.key = append(it.s.Key(tagPast, id), it.at...)
			return true
		}
	}
	return false
}

func (it *versionIterator) Key() []byte { return it.key }

func (it *versionIterator) ValueAndErr() ([]byte, error) {
	v, ok := it.s.Get(it.key)
	if !ok {
		return nil, errs.E(errs.Corrupt, "", "", "the index lists a key that a snapshot does not preserve").WithRemedy("sudo unum fsck --repair")
	}
	return v, nil
}

// SnapshotByID returns a snapshot, unless it does not exist or is being dropped.
func (v View) SnapshotByID(id uint64) (_ Snapshot, ok bool, err error) {
	defer kv.Catch(&err)
	v.s.Overlay = nil
	return v.s.snapshot(id).listed()
}

// SnapshotNamed is SnapshotByID for a name.
func (v View) SnapshotNamed(name string) (_ Snapshot, ok bool, err error) {
	defer kv.Catch(&err)
	h := v.history()
	return h.named(name).listed()
}

func (s *snapshot) listed() (_ Snapshot, ok bool, _ error) {
	if s == nil || s.Dropped {
		return Snapshot{}, false, nil
	}
	return s.public(), true, nil
}

// NewestSnapshot returns the last of Snapshots, and their number.
func (v View) NewestSnapshot() (newest Snapshot, count int, err error) {
	defer kv.Catch(&err)
	h := v.history()
	if count = h.count(); h.counts != nil {
		count -= int(h.counts.Dropping)
	}
	for _, s := range h.all {
		if s.Dropped {
			count--
		}
	}
	newest, _, _ = h.s.heir(math.MaxUint64).listed()
	return newest, count, nil
}
