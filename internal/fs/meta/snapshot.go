package meta

import (
	"bytes"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Snapshot is a volume as it was at one moment.
type Snapshot struct {
	ID     uint64 `cbor:"1,keyasint"` // later ones have greater ones
	Name   string `cbor:"2,keyasint"`
	Time   int64  `cbor:"3,keyasint"` // as TakeSnapshot said
	Inodes uint64 `cbor:"4,keyasint"` // as Usage had them
	Bytes  uint64 `cbor:"5,keyasint"`
}

// stepKeys and stepBytes bound what one command does for snapshots beside its own
// work: how many keys it moves or deletes, and how much they hold.
const (
	stepKeys  = 2000
	stepBytes = 8 << 20
)

// maxKept bounds how many bytes of extents one command makes the volume keep for snapshots:
// all of it is in memory at once. What needs more takes several: see txn.keepAhead.
const maxKept = 256 << 20

// maxKeptIndexed replaces maxKept in a volume with an index, where each kept extent also adds a reference.
const maxKeptIndexed = maxKept / 4

// keptExtent is more than an extent costs that is kept, but for data of its own.
const keptExtent = 128

// snapshot is the record of one.
type snapshot struct {
	Name   string    `cbor:"1,keyasint"`
	Time   int64     `cbor:"2,keyasint"`
	Inodes uint64    `cbor:"3,keyasint"`
	Bytes  uint64    `cbor:"4,keyasint"`
	Next   ids.Inode `cbor:"5,keyasint"` // it has no inode from here on

	// Dropped: nobody reads it any more. What it keeps below Left, as its keys go, is gone.
	Dropped bool   `cbor:"6,keyasint,omitempty"`
	Left    []byte `cbor:"7,keyasint,omitempty"`

	id uint64
}

// remains is the record of an inode that is gone, but whose extents and extended
// attributes are still in their place, for snapshots have them or they are many: see txn.bury.
type remains struct {
	Last  uint64 `cbor:"1,keyasint"` // the last snapshot then; none later has the inode
	Bytes uint64 `cbor:"2,keyasint,omitempty"`
}

// snapshots returns all that are there, the oldest first.
func (s *store) snapshots() []*snapshot {
	var out []*snapshot
	lo := s.Key(tagSnapshot)
	s.Scan(lo, kv.After(lo), func(k, v []byte) bool {
		n := &snapshot{id: number(k, 0)}
		s.Decode(k, v, n)
		out = append(out, n)
		return true
	})
	return out
}

// snapshot returns a snapshot's record, or nil.
func (s *store) snapshot(id uint64) *snapshot {
	if n := (&snapshot{id: id}); s.Load(s.Key(tagSnapshot, id), n) {
		return n
	}
	return nil
}

// snapshotIDs returns up to limit snapshots in [first, end), the oldest first.
func (s *store) snapshotIDs(first, end uint64, limit int) (out []uint64) {
	s.Scan(s.Key(tagSnapshot, first), s.Key(tagSnapshot, end), func(k, _ []byte) bool {
		out = append(out, number(k, 0))
		return len(out) < limit
	})
	return out
}

func (s *snapshot) public() Snapshot {
	return Snapshot{ID: s.id, Name: s.Name, Time: s.Time, Inodes: s.Inodes, Bytes: s.Bytes}
}

// kept returns the key under which snapshot id keeps what key said.
func (s *store) kept(id uint64, key []byte) []byte {
	return append(s.Key(tagPast, id), key[len(s.Prefix):]...)
}

// A record of the past is empty if there was no such key, and otherwise one byte and
// the value.
func pastValue(v []byte) (old []byte, there bool) {
	if len(v) == 0 {
		return nil, false
	}
	return v[1:], true
}

func inoOf(rest []byte) ids.Inode { return ids.Inode(number(rest, 0)) }

func (t *txn) takeSnapshot(c *TakeSnapshot) *Results {
	n := t.known()
	if n.Retired {
		return refused(errs.NotFound, "the volume is being deleted")
	}
	h := t.history()
	switch s := h.named(c.Name); {
	case s != nil && s.Dropped:
		return refused(errs.Exists, "snapshot %q is still being dropped", c.Name)
	case s != nil:
		return refused(errs.Exists, "snapshot %q exists", c.Name)
	case h.count() >= MaxSnapshots, h.count() >= maxUnindexedSnapshots && t.indexer == nil:
		return refused(errs.TooLarge, "the volume has %d snapshots already", h.count())
	}
	s := &snapshot{Name: c.Name, Time: c.Time, Inodes: n.Inodes, Bytes: n.Bytes, Next: n.Next, id: t.index}
	t.save(t.Key(tagSnapshot, s.id), s)
	t.past = nil
	t.aim()
	return &Results{}
}

// cutRules are the first Rules that allow a snapshot while a transaction without operations is prepared.
const cutRules = 3

// blocksSnapshot reports whether a prepared transaction rules out a snapshot.
func (t *txn) blocksSnapshot(rules uint8) bool {
	return slices.ContainsFunc(t.known().allPrepared(), func(id TxID) bool { return rules < cutRules || t.txRecord(id).Chunks > 0 })
}

// aim has the counters say under which snapshot changes are kept: the newest that is
// not dropped.
func (t *txn) aim() {
	c := t.counts()
	c.Newest, c.Below, c.Later = 0, 0, nil
	if s := t.heir(math.MaxUint64); s != nil {
		c.Newest, c.Below, c.Later = s.id, s.Next, t.snapshotIDs(s.id+1, math.MaxUint64, math.MaxInt)
	}
}

// preserve keeps what key says for the newest snapshot, unless it is kept already. It
// is called before anything of the state changes.
func (t *txn) preserve(key []byte) {
	tag := key[len(t.Prefix)]
	switch tag {
	case tagInode, tagEntry, tagExtent, tagXattr:
	default:
		return
	}
	c := t.known()
	if c.Newest == 0 {
		return
	}
	ino := inoOf(key[len(t.Prefix)+1:])
	if ino >= c.Below || tag != tagInode && !t.shared(ino) || t.Has(t.kept(c.Newest, key)) {
		return
	}
	for _, id := range c.Later { // the newest one reads it there
		if t.Has(t.kept(id, key)) {
			return
		}
	}
	old, there := t.Get(key)
	t.putPast(t.kept(c.Newest, key), old, there)
}

func (t *txn) putPast(key, old []byte, there bool) {
	var v []byte
	if there {
		v = append(append(make([]byte, 0, 1+len(old)), 1), old...)
	}
	t.room -= min(t.room, uint64(len(key)+len(v)))
	t.Put(key, v)
}

// preserveRange is preserve for the keys in [lo, hi), which are of one inode.
func (t *txn) preserveRange(lo, hi []byte) {
	switch lo[len(t.Prefix)] {
	case tagExtent, tagXattr:
	default:
		return
	}
	if !t.shared(inoOf(lo[len(t.Prefix)+1:])) {
		return
	}
	t.keepRange(lo, hi, false)
}

// keepRange keeps the keys in [lo, hi) for the newest snapshot, if bounded until t.room is used
// up. It reports whether that was all.
func (t *txn) keepRange(lo, hi []byte, bounded bool) bool {
	newest := t.known().Newest
	m := t.marks(newest, math.MaxUint64, lo[len(t.Prefix):])
	defer m.close()
	tag, all := lo[len(t.Prefix)], true
	t.Scan(lo, hi, func(k, v []byte) bool {
		key := append(t.Key(tag), k...)
		if m.has(key[len(t.Prefix):]) {
			return true
		}
		if bounded && t.room == 0 {
			all = false
			return false
		}
		t.putPast(t.kept(newest, key), v, true)
		return true
	})
	return all
}

// shared reports whether a snapshot has ino, which exists, under a name: then what
// belongs to it has to be kept.
func (t *txn) shared(ino ids.Inode) bool {
	c := t.known()
	if c.Newest == 0 || ino >= c.Below {
		return false
	}
	is, known := t.old[ino]
	if !known {
		if t.old == nil {
			t.old = map[ids.Inode]bool{}
		}
		is = t.wasThere(ino)
		t.old[ino] = is
	}
	return is
}

func (t *txn) wasThere(ino ids.Inode) bool {
	if ino == t.volume.Root() {
		return true
	}
	c, key := t.known(), t.Key(tagInode, uint64(ino))
	v, ok := t.Get(t.kept(c.Newest, key))
	for i := 0; !ok && i < len(c.Later); i++ {
		v, ok = t.Get(t.kept(c.Later[i], key))
	}
	if ok {
		v, ok = pastValue(v)
	} else {
		v, ok = t.Get(key)
	}
	if !ok {
		return false // made since then: so none has it
	}
	var n inode
	t.Decode(key, v, &n)
	return n.Attr.Nlink > 0 || t.inSnapshot(ino, c.Newest)
}

// inSnapshot reports whether a snapshot that is not dropped, last or an older one, has
// ino under a name.
func (t *txn) inSnapshot(ino ids.Inode, last uint64) bool {
	key, h := t.Key(tagInode, uint64(ino)), t.history()
	for s := t.heir(last); s != nil && ino < s.Next; s = t.heir(h.keeper(key, 0, s.id, true)) { // those in between read the same
		if ino == t.volume.Root() {
			return true
		}
		if v, there := h.at(key, s.id); there {
			var n inode
			if t.Decode(key, v, &n); n.Attr.Nlink > 0 {
				return true
			}
		}
	}
	return false
}

// heir returns the newest snapshot up to last that is not dropped, which keeps from now on
// what those after it up to last have kept; nil if there is none.
func (s *store) heir(last uint64) *snapshot {
	lo := s.Key(tagSnapshot)
	it := s.Present(lo, kv.After(lo))
	defer it.Close() // its error is checked below
	for at := append(s.Key(tagSnapshot, last), 0); it.SeekLT(at); {
		at = bytes.Clone(it.Key())
		if n := s.snapshot(number(at[len(lo):], 0)); !n.Dropped {
			return n
		}
	}
	if err := it.Error(); err != nil {
		stateName.FailRead(lo, err)
	}
	return nil
}

// marks says of keys in ascending order whether some snapshots keep something of them:
// a key costs nothing where they keep nothing.
type marks struct {
	ways  [][]byte // the beginning of what each keeps
	its   []kv.Cursor
	valid []bool
}

// marks returns those of the snapshots from first on, and before end, from a key on. Keys
// are given without the space's prefix. It must be closed.
func (t *txn) marks(first, end uint64, from []byte) *marks {
	m := &marks{}
	for _, id := range t.snapshotIDs(first, end, math.MaxInt) {
		way := t.Key(tagPast, id)
		it := t.Present(append(way[:len(way):len(way)], from...), kv.After(way))
		m.ways, m.its, m.valid = append(m.ways, way), append(m.its, it), append(m.valid, it.First())
	}
	return m
}

func (m *marks) has(key []byte) bool {
	for i, it := range m.its {
		way := m.ways[i]
		if m.valid[i] && bytes.Compare(it.Key()[len(way):], key) < 0 {
			m.valid[i] = it.SeekGE(append(way[:len(way):len(way)], key...))
		}
		if err := it.Error(); err != nil {
			stateName.FailRead(key, err)
		}
		if m.valid[i] && bytes.Equal(it.Key()[len(way):], key) {
			return true
		}
	}
	return false
}

// close frees the iterators, whose errors has has seen.
func (m *marks) close() {
	for _, it := range m.its {
		it.Close()
	}
}

// piece is a range of a file of which operations are about to change extents.
type piece struct {
	ino      ids.Inode
	off, end uint64
}

// keepAhead returns nil if what the operations of c make the volume keep for snapshots fits into
// one command. Else nothing is done but to keep as much of it as does, and c is to come again:
// what was accepted under a lease must not be refused for a snapshot's sake.
func (t *txn) keepAhead(c *Command) *Results {
	if t.known().Newest == 0 {
		return nil
	}
	var pieces []piece
	most := uint64(0)
	for i := range c.Ops {
		op := &c.Ops[i]
		cuts := op.Kind == OpSetAttr && op.Mask&SetSize != 0
		if !cuts && op.Kind != OpWrite && op.Kind != OpPunch || !t.shared(op.Ino) {
			continue
		}
		n, ok := t.store.inode(op.Ino)
		if !ok || n.Attr.Alloc == 0 {
			continue
		}
		add := func(off, end uint64) {
			if end = min(end, n.Attr.Size); off < end {
				pieces = append(pieces, piece{op.Ino, off, end})
				most += min(end-off, n.Attr.Alloc)
			}
		}
		switch {
		case cuts:
			add(op.Size, MaxFile)
		case op.Kind == OpPunch:
			add(op.Off, op.Off+op.Len)
		default:
			for j := range op.Extents {
				add(op.Extents[j].Off, op.Extents[j].End())
			}
		}
	}
	if most <= t.room/keptExtent || t.cost(pieces) <= t.room { // the first: if each byte were an extent
		return nil
	}
	for _, p := range pieces {
		it := t.extentsFrom(p.ino, p.off, p.end)
		e, ok := it.next()
		it.close()
		if ok && !t.keepRange(t.Key(tagExtent, uint64(p.ino), e.Off), t.Key(tagExtent, uint64(p.ino), p.end), true) {
			r := refused(errs.Busy, "a snapshot has much of inode %d: it is being kept", p.ino)
			r.Index, r.More = t.index, true
			return r
		}
	}
	return nil
}

// cost returns what the extents of pieces take if they are kept, or something above t.room.
func (t *txn) cost(pieces []piece) (need uint64) {
	for _, p := range pieces {
		it := t.extentsFrom(p.ino, p.off, p.end)
		for e, ok := it.next(); ok && need <= t.room; e, ok = it.next() {
			need += keptExtent + uint64(len(e.Data))
		}
		it.close()
	}
	return need
}

// bury leaves what n has in its place, for a snapshot has it too or it is large: this command and
// later ones take it apart, each a part of it.
func (t *txn) bury(n *node) {
	c := t.counts()
	r := remains{Last: c.Newest, Bytes: n.Attr.Alloc}
	if len(c.Later) > 0 {
		r.Last = c.Later[len(c.Later)-1]
	}
	t.save(t.Key(tagRemains, uint64(n.Attr.Ino)), r)
	c.Remains++
}

// digest takes inodes apart that were buried, as far as one command may.
func (t *txn) digest() {
	if t.known().Remains == 0 {
		return
	}
	lo := t.Key(tagRemains)
	t.Scan(lo, kv.After(lo), func(k, v []byte) bool {
		var r remains
		t.Decode(k, v, &r)
		ino := inoOf(k)
		heir := t.heir(r.Last)
		if heir == nil || !t.inSnapshot(ino, heir.id) {
			if t.indexer != nil && !t.wipeSome(ino) {
				return false
			}
			for _, tag := range []byte{tagExtent, tagXattr} {
				lo := t.Key(tag, uint64(ino))
				t.wipe(lo, kv.After(lo))
			}
			t.steps++
		} else if !t.moveAway(ino, heir, r.Last) {
			return false
		}
		t.Erase(t.Key(tagRemains, uint64(ino)))
		t.counts().Remains--
		return t.mayStep()
	})
}

// wipeSome deletes as many extents of ino as the command may, and reports whether that was all. Each costs random
// reads of the index, so a client's command deletes only a few.
func (t *txn) wipeSome(ino ids.Inode) bool {
	lo := t.Key(tagExtent, uint64(ino))
	end, all := kv.After(lo), true
	t.Scan(lo, end, func(k, v []byte) bool {
		if all = t.mayStep() && (t.chore || t.steps < clearOneByOne); all {
			t.step(v)
		} else {
			end = append(t.Key(tagExtent), k...)
		}
		return all
	})
	t.wipe(lo, end)
	return all
}

// moveAway hands the extents and extended attributes of ino to a snapshot, and reports
// whether that was all.
func (t *txn) moveAway(ino ids.Inode, heir *snapshot, last uint64) bool {
	all := true
	for _, tag := range []byte{tagExtent, tagXattr} {
		lo := t.Key(tag, uint64(ino))
		end := kv.After(lo)
		var m *marks
		t.Scan(lo, end, func(k, v []byte) bool {
			key := append(t.Key(tag), k...)
			if !t.mayStep() {
				all, end = false, key
				return false
			}
			t.step(v)
			if m == nil { // what was moved before lies before the first key
				m = t.marks(heir.id, last+1, key[len(t.Prefix):])
			}
			if !m.has(key[len(t.Prefix):]) {
				t.putPast(t.kept(heir.id, key), v, true)
			}
			return true
		})
		if m != nil {
			m.close()
		}
		t.wipe(lo, end)
		if !all {
			return false
		}
	}
	return true
}

func (t *txn) mayStep() bool { return t.steps < t.most && t.stepped < stepBytes }

func (t *txn) step(v []byte) {
	t.steps++
	t.stepped += len(v)
}

// dropSnapshot takes a step in giving a snapshot up: each thing that it keeps goes to the one
// before it, if that has the same and does not keep it itself.
func (t *txn) dropSnapshot(name string) *Results {
	s := t.history().named(name)
	if s == nil {
		return refused(errs.NotFound, "no snapshot %q", name)
	}
	if s.id == t.known().Mirror.Shown {
		return refused(errs.Invalid, "snapshot %q is the mirror's current state", name)
	}
	if t.chore = true; !s.Dropped {
		s.Dropped = true
		t.save(t.Key(tagSnapshot, s.id), s)
		t.aim()
	}
	t.digest()
	heir := t.heir(s.id)
	lo := t.Key(tagPast, s.id)
	end := kv.After(lo)
	first := append(lo[:len(lo):len(lo)], s.Left...)
	more := false
	var m *marks
	if heir != nil {
		m = t.marks(heir.id, s.id, s.Left)
		defer m.close()
	}
	t.Scan(first, end, func(k, v []byte) bool {
		rest := k[8:] // a key of the present without its prefix
		if !t.mayStep() {
			more = true
			s.Left = append([]byte(nil), rest...)
			end = append(lo[:len(lo):len(lo)], rest...)
			return false
		}
		t.step(v)
		key := append(t.Key(rest[0]), rest[1:]...)
		ino := inoOf(rest[1:])
		if heir != nil && ino < heir.Next && (rest[0] == tagInode || t.inherits(ino, heir)) {
			if !m.has(rest) {
				t.Put(t.kept(heir.id, key), append([]byte(nil), v...))
			}
		}
		return true
	})
	t.wipe(first, end)
	if more || t.known().Remains > 0 {
		if !more {
			s.Left = []byte{math.MaxUint8}
		}
		t.save(t.Key(tagSnapshot, s.id), s)
		return &Results{More: true}
	}
	t.Erase(t.Key(tagSnapshot, s.id))
	t.past = nil
	t.aim()
	return &Results{}
}

// inherits is inSnapshot for an heir; the keys of an inode come one after the other.
func (t *txn) inherits(ino ids.Inode, heir *snapshot) bool {
	if t.asked != ino {
		t.asked, t.answer = ino, t.inSnapshot(ino, heir.id)
	}
	return t.answer
}

// Snapshots returns the snapshots, the oldest first; not those that are being dropped.
func (v View) Snapshots() (out []Snapshot, err error) { return v.list(false) }

// Dropping returns those that are being dropped: DropSnapshot is to be sent until they are
// gone, by whoever leads the volume now.
func (v View) Dropping() (out []Snapshot, err error) { return v.list(true) }

func (v View) list(dropped bool) (out []Snapshot, err error) {
	defer kv.Catch(&err)
	if state := v.s.indexState(); dropped && state.complete() && state.Dropping == 0 {
		return nil, nil
	}
	for _, s := range v.s.snapshots() {
		if s.Dropped == dropped {
			out = append(out, s.public())
		}
	}
	return out, nil
}
