package journal

import (
	"iter"
	"maps"
	"slices"

	"github.com/google/btree"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// maxListed is how many extents an ExtentMap keeps in a slice. Most files have one, and a tree costs more.
	maxListed = 64
	// entryMemory is an upper bound on what a tree needs for an entry, in bytes.
	entryMemory = 80
	// payloadMemory is what it needs for each block or piece of inline data, apart from the data.
	payloadMemory = 144
	// BlockMemory is what Memory counts for an extent that has a block to itself.
	BlockMemory = entryMemory + payloadMemory
	// treeDegree gives nodes of 16 to 32 entries.
	treeDegree = 16
)

// Range is the bytes [Lo, Hi) of a file.
type Range struct{ Lo, Hi uint64 }

// ExtentMap holds the committed extents of those ranges of a file that are known. The time of a lookup or a change
// grows with the extents that it touches, and with the logarithm of the others. The zero value knows nothing.
type ExtentMap struct {
	listed bool    // everything is known, and list has the extents
	list   Extents // at most maxListed
	tree   *extentTree
}

// Empty reports whether nothing has been filled in.
func (m *ExtentMap) Empty() bool { return !m.listed && m.tree == nil }

// Complete reports whether the whole file is known.
func (m *ExtentMap) Complete() bool { return m.listed || m.tree != nil && m.tree.known == Uncut }

// Len returns the number of known extents.
func (m *ExtentMap) Len() int {
	if m.tree == nil {
		return len(m.list)
	}
	return m.tree.blocks + m.tree.inline.Len()
}

// NamesBlocks reports whether any known extent is in a block.
func (m *ExtentMap) NamesBlocks() bool {
	if m.tree == nil {
		return slices.ContainsFunc(m.list, func(e meta.Extent) bool { return e.Block != nil })
	}
	return m.tree.blocks > 0
}

// Blocks yields the blocks of the known extents, in no order. Its time does not grow with the extents in a block.
func (m *ExtentMap) Blocks() iter.Seq[ids.BlockName] {
	if m.tree != nil {
		return maps.Keys(m.tree.named)
	}
	return func(yield func(ids.BlockName) bool) {
		for _, e := range m.list {
			if e.Block != nil && !yield(*e.Block) {
				return
			}
		}
	}
}

// InlineBytes returns the size of the known inline data.
func (m *ExtentMap) InlineBytes() (n int) {
	if m.tree != nil {
		return m.tree.inlineBytes
	}
	for i := range m.list {
		n += len(m.list[i].Data)
	}
	return n
}

// Memory estimates the bytes that Trim can free. It is 0 for a complete map with few extents.
func (m *ExtentMap) Memory() int {
	if m.tree == nil {
		return 0
	}
	return (m.tree.entries.Len()-m.tree.inline.Len())*entryMemory + len(m.tree.named)*payloadMemory + m.tree.inlineMemory()
}

// KnownUntil returns the first offset in [lo, hi) that is not known, or hi.
func (m *ExtentMap) KnownUntil(lo, hi uint64) uint64 {
	if m.Complete() {
		return hi
	}
	for e := range m.tree.within(lo, hi) {
		if e.lo > lo {
			break
		}
		lo = e.hi
	}
	return min(lo, hi)
}

// Known reports whether all of [lo, hi) is known.
func (m *ExtentMap) Known(lo, hi uint64) bool { return m.KnownUntil(lo, hi) == hi }

// Range yields the known extents that reach into [lo, hi), uncut and in order. The map must not change meanwhile.
func (m *ExtentMap) Range(lo, hi uint64) iter.Seq[meta.Extent] {
	return func(yield func(meta.Extent) bool) {
		if m.tree == nil {
			m.list.Range(lo, hi)(yield)
			return
		}
		for e := range m.tree.within(lo, hi) {
			if !e.hole() && !yield(e.extent()) {
				return
			}
		}
	}
}

// All returns the known extents. The slice may change with the map.
func (m *ExtentMap) All() Extents {
	if m.tree == nil {
		return m.list
	}
	return slices.AppendSeq(make(Extents, 0, m.Len()), m.Range(0, Uncut))
}

// Inline returns a copy of the known inline extents, without visiting the others.
func (m *ExtentMap) Inline() (out Extents) {
	if m.tree == nil {
		return m.list.Inside()
	}
	out = make(Extents, 0, m.tree.inline.Len())
	m.tree.inline.Ascend(func(e entry) bool { out = append(out, e.extent()); return true })
	return out
}

// Find returns the first offset from off on that is in a hole, or else in data; Uncut if there is none. If it
// reaches an unknown offset first, it returns that and false.
func (m *ExtentMap) Find(off uint64, hole bool) (at uint64, found bool) {
	if m.listed {
		for e := range m.list.Range(off, Uncut) {
			if !hole {
				return max(off, e.Off), true
			}
			if e.Off > off {
				break
			}
			off = e.End()
		}
		if !hole {
			return Uncut, true
		}
		return off, true
	}
	for e := range m.tree.within(off, Uncut) {
		if e.lo > off {
			break
		}
		if e.hole() == hole {
			return off, true
		}
		off = e.hi
	}
	return off, off == Uncut
}

// Set makes the whole file known. The map takes the slice over.
func (m *ExtentMap) Set(all Extents) {
	*m = ExtentMap{listed: true, list: all}
	if len(all) > maxListed {
		*m = ExtentMap{tree: newExtentTree()}
		m.tree.fill(0, Uncut, all)
	}
}

// Fill makes [lo, hi) known: it has these extents, which lie within it, and holes between them. The map takes the
// slice over.
func (m *ExtentMap) Fill(lo, hi uint64, extents Extents) {
	switch {
	case lo == 0 && hi == Uncut:
		m.Set(extents)
	case m.listed:
		rest := m.list.Without(lo, hi)
		i := rest.From(lo)
		m.Set(slices.Concat(rest[:i], extents, rest[i:]))
	default:
		if m.tree == nil {
			m.tree = newExtentTree()
		}
		m.tree.fill(lo, hi, extents)
	}
}

// Apply updates the map for committed operations, whose ranges become known. An empty map stays empty, so a file that
// is only written costs no memory. Applying the latest operations again, in their order, changes nothing.
func (m *ExtentMap) Apply(ops []meta.Op) {
	if m.Empty() {
		return
	}
	for i := range ops {
		if r, ok := cleared(&ops[i]); ok {
			m.Fill(r.Lo, r.Hi, nil)
		}
		for _, e := range ops[i].Extents {
			m.Put(e)
		}
	}
}

// Put makes an extent known, in place of what it overlaps. An empty map stays empty.
func (m *ExtentMap) Put(e meta.Extent) {
	switch {
	case m.Empty():
	case e.Hole():
		m.Fill(e.Off, e.End(), nil)
	case m.listed:
		m.Set(m.list.with(e))
	default:
		m.tree.fill(e.Off, e.End(), Extents{e})
	}
}

// ForgetBlocks forgets everything but the inline extents.
func (m *ExtentMap) ForgetBlocks() {
	inline := m.Inline()
	*m = ExtentMap{tree: newExtentTree()}
	for _, e := range inline {
		m.tree.insert(m.tree.entryOf(e))
	}
}

// ForgetInline forgets the ranges of the inline extents.
func (m *ExtentMap) ForgetInline() {
	if m.listed {
		list := m.list
		*m = ExtentMap{tree: newExtentTree()}
		m.tree.fill(0, Uncut, list)
	}
	for m.tree != nil && m.tree.inline.Len() > 0 {
		e, _ := m.tree.inline.Min()
		m.tree.delete(e)
	}
}

// Trim forgets entries outside the ranges of keep until Memory is at most limit. Successive calls go round the file.
// Inline extents stay while they take at most half of the limit, because a fold needs them.
func (m *ExtentMap) Trim(limit int, keep []Range) {
	t := m.tree
	for laps := 0; m.Memory() > limit && laps < 2; {
		e, ok := t.first(t.hand)
		if !ok {
			t.hand, laps = 0, laps+1
			continue
		}
		t.hand = e.hi
		if i := slices.IndexFunc(keep, func(r Range) bool { return r.Lo < e.hi && e.lo < r.Hi }); i >= 0 {
			t.hand = max(e.hi, keep[i].Hi)
		} else if !e.inline() || t.inlineMemory() > limit/2 {
			t.delete(e)
		}
	}
}

// entry is an extent or a hole. Unlike an extent, a hole may be longer than 4 GiB.
type entry struct {
	lo, hi   uint64
	from     uint32
	*payload // nil for a hole
}

// payload is a piece of inline data, or else a block. All entries in a block share one.
type payload struct {
	data    []byte
	block   ids.BlockName
	entries int    // that have it
	id      uint32 // its place in extentTree.payloads while it has entries
}

// storedEntry is an entry in a tree. It has no pointer, or each garbage collection would visit millions of them.
type storedEntry struct {
	lo, hi        uint64
	from, payload uint32
}

// entryOf returns the entry for an extent that is no hole.
func (t *extentTree) entryOf(e meta.Extent) entry {
	if e.Block == nil {
		return entry{e.Off, e.End(), 0, &payload{data: e.Data}}
	}
	p := t.named[*e.Block]
	if p == nil {
		p = &payload{block: *e.Block}
	}
	return entry{e.Off, e.End(), e.From, p}
}

func (e entry) hole() bool { return e.payload == nil }

func (e entry) inline() bool { return !e.hole() && e.data != nil }

func (e entry) extent() meta.Extent {
	x := meta.Extent{Off: e.lo, Len: uint32(e.hi - e.lo), Data: e.data, From: e.from}
	if e.data == nil {
		x.Block = &e.block
	}
	return x
}

// part returns the part [lo, hi) of e, which must lie within it.
func (e entry) part(lo, hi uint64) entry {
	switch {
	case e.hole():
		return entry{lo: lo, hi: hi}
	case e.inline():
		return entry{lo, hi, 0, &payload{data: e.extent().Part(lo, hi).Data}}
	}
	return entry{lo, hi, e.from + uint32(lo-e.lo), e.payload}
}

// extentTree has entries that do not overlap. What lies between them is unknown.
type extentTree struct {
	entries *btree.BTreeG[storedEntry]
	inline  *btree.BTreeG[entry] // those with data
	named   map[ids.BlockName]*payload

	payloads []*payload // by id; the first is nil, for holes
	freeIDs  []uint32

	known       uint64 // the bytes that the entries cover
	blocks      int    // entries with a block
	inlineBytes int
	hand        uint64 // where Trim continues
}

func newExtentTree() *extentTree {
	// Ordering by the end lets one descent find the first entry that reaches an offset.
	return &extentTree{
		entries:  btree.NewG(treeDegree, func(a, b storedEntry) bool { return a.hi < b.hi }),
		inline:   btree.NewG(treeDegree, func(a, b entry) bool { return a.hi < b.hi }),
		named:    map[ids.BlockName]*payload{},
		payloads: []*payload{nil},
	}
}

func (t *extentTree) inlineMemory() int {
	return (2*entryMemory+payloadMemory)*t.inline.Len() + t.inlineBytes
}

// within yields the entries that reach into [lo, hi). t may be nil.
func (t *extentTree) within(lo, hi uint64) iter.Seq[entry] {
	return func(yield func(entry) bool) {
		if t != nil && lo < hi {
			t.entries.AscendGreaterOrEqual(storedEntry{hi: lo + 1}, func(s storedEntry) bool {
				return s.lo < hi && yield(entry{s.lo, s.hi, s.from, t.payloads[s.payload]})
			})
		}
	}
}

// first returns the first entry that ends after off.
func (t *extentTree) first(off uint64) (entry, bool) {
	for e := range t.within(off, Uncut) {
		return e, true
	}
	return entry{}, false
}

// fill replaces the entries of [lo, hi).
func (t *extentTree) fill(lo, hi uint64, extents Extents) {
	for _, e := range slices.Collect(t.within(lo, hi)) {
		if len(extents) == 1 && e.lo == lo && e.hi == hi && extents[0].Off == lo && extents[0].End() == hi {
			t.uncount(e) // the insertion replaces it, which spares the tree a rebalancing
			break
		}
		t.delete(e)
		if e.lo < lo {
			t.insert(e.part(e.lo, lo))
		}
		if e.hi > hi {
			t.insert(e.part(hi, e.hi))
		}
	}
	for _, e := range extents {
		if lo < e.Off {
			t.insert(entry{lo: lo, hi: e.Off})
		}
		t.insert(t.entryOf(e))
		lo = e.End()
	}
	if lo < hi {
		t.insert(entry{lo: lo, hi: hi})
	}
}

func (t *extentTree) insert(e entry) {
	s := storedEntry{lo: e.lo, hi: e.hi, from: e.from}
	if !e.hole() {
		s.payload = t.hold(e.payload)
	}
	t.entries.ReplaceOrInsert(s)
	t.known += e.hi - e.lo
	if e.inline() {
		t.inline.ReplaceOrInsert(e)
		t.inlineBytes += len(e.data)
	} else if !e.hole() {
		t.blocks++
		if e.entries == 1 {
			t.named[e.block] = e.payload
		}
	}
}

func (t *extentTree) delete(e entry) {
	t.entries.Delete(storedEntry{hi: e.hi})
	t.uncount(e)
}

// uncount is delete for everything but t.entries.
func (t *extentTree) uncount(e entry) {
	if !e.hole() {
		t.release(e.payload)
	}
	t.known -= e.hi - e.lo
	if e.inline() {
		t.inline.Delete(e)
		t.inlineBytes -= len(e.data)
	} else if !e.hole() {
		t.blocks--
		if e.entries == 0 {
			delete(t.named, e.block)
		}
	}
}

// hold counts an entry of p, and returns p's id.
func (t *extentTree) hold(p *payload) uint32 {
	if p.entries++; p.entries > 1 {
		return p.id
	}
	if n := len(t.freeIDs); n > 0 {
		p.id, t.freeIDs = t.freeIDs[n-1], t.freeIDs[:n-1]
		t.payloads[p.id] = p
	} else {
		p.id, t.payloads = uint32(len(t.payloads)), append(t.payloads, p)
	}
	return p.id
}

// release undoes hold.
func (t *extentTree) release(p *payload) {
	if p.entries--; p.entries == 0 {
		t.payloads[p.id], t.freeIDs = nil, append(t.freeIDs, p.id)
	}
}
