package journal

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// source says where one byte of a file is. The zero value is a hole.
type source struct {
	block  byte // the first of its name, which is not 0
	from   uint32
	inline bool
	value  byte
}

func sourceAt(e meta.Extent, off uint64) source {
	switch {
	case e.Block != nil:
		return source{block: e.Block[0], from: e.From + uint32(off-e.Off)}
	case e.Data != nil:
		return source{inline: true, value: e.Data[off-e.Off]}
	}
	return source{}
}

// plainFile is the model of an ExtentMap. Its last element stands for all further bytes, which are a hole.
type plainFile struct {
	bytes []source
	known []bool
}

// page returns the extents of [lo, hi) as a leader would.
func (f *plainFile) page(lo, hi uint64) (out Extents) {
	for off := lo; off < min(hi, uint64(len(f.bytes))); off++ {
		s, n := f.bytes[off], len(out)
		switch {
		case s == source{}:
		case n > 0 && out[n-1].End() == off && s.block != 0 && s == sourceAt(out[n-1], out[n-1].Off).plus(out[n-1].Len):
			out[n-1].Len++
		case s.inline:
			out = append(out, meta.Extent{Off: off, Len: 1, Data: []byte{s.value}})
		default:
			out = append(out, meta.Extent{Off: off, Len: 1, Block: &ids.BlockName{s.block}, From: s.from})
		}
	}
	return out
}

func (s source) plus(n uint32) source { s.from += n; return s }

func (f *plainFile) learn(lo, hi uint64) {
	for off := lo; off < min(hi, uint64(len(f.known))); off++ {
		f.known[off] = true
	}
}

// check compares everything that m says with the model.
func (f *plainFile) check(t *testing.T, m *ExtentMap, r *rand.Rand) {
	t.Helper()
	size := uint64(len(f.bytes))
	got, all, inline, end := make([]source, size), m.All(), 0, uint64(0)
	for _, e := range all {
		if e.Off < end || e.Len == 0 || e.Hole() {
			t.Fatalf("%+v follows offset %d", e, end)
		}
		for end = e.Off; end < e.End(); end++ {
			got[end] = sourceAt(e, end)
		}
		inline += len(e.Data)
	}
	for off := range size {
		if m.Known(off, off+1) != f.known[off] || f.known[off] && got[off] != f.bytes[off] || !f.known[off] && got[off] != (source{}) {
			t.Fatalf("byte %d is %+v, want %+v; known: %v", off, got[off], f.bytes[off], f.known[off])
		}
	}
	same := func(a, b Extents) bool {
		return slices.EqualFunc(a, b, func(a, b meta.Extent) bool {
			return a.Off == b.Off && a.Len == b.Len && sourceAt(a, a.Off) == sourceAt(b, b.Off) && bytes.Equal(a.Data, b.Data)
		})
	}
	if m.Complete() == slices.Contains(f.known, false) || m.Len() != len(all) || m.InlineBytes() != inline ||
		!same(m.Inline(), all.Inside()) || m.NamesBlocks() != (len(all.Inside()) < len(all)) {
		t.Fatalf("complete: %v, %d of %d extents, %d of %d bytes inline", m.Complete(), m.Len(), len(all), m.InlineBytes(), inline)
	}
	named, yielded := map[ids.BlockName]bool{}, map[ids.BlockName]bool{}
	for _, e := range all {
		if e.Block != nil {
			named[*e.Block] = true
		}
	}
	for b := range m.Blocks() {
		yielded[b] = true
	}
	if !maps.Equal(named, yielded) {
		t.Fatalf("the extents name %d blocks, and the map %d", len(named), len(yielded))
	}
	lo := r.Uint64N(size)
	hi := lo + r.Uint64N(size-lo)
	within := slices.DeleteFunc(slices.Clone(all), func(e meta.Extent) bool { return lo == hi || e.End() <= lo || e.Off >= hi })
	until := hi
	if i := slices.Index(f.known[lo:hi], false); i >= 0 {
		until = lo + uint64(i)
	}
	if !same(slices.Collect(m.Range(lo, hi)), within) || m.KnownUntil(lo, hi) != until {
		t.Fatalf("[%d, %d) has other extents, or is known until %d instead of %d", lo, hi, m.KnownUntil(lo, hi), until)
	}
	for _, hole := range []bool{false, true} {
		want := lo
		for want < size && f.known[want] && (f.bytes[want] == source{}) != hole {
			want++
		}
		wantFound := want == size || f.known[want]
		if want == size {
			want = Uncut
		}
		if at, found := m.Find(lo, hole); at != want || found != wantFound {
			t.Fatalf("Find(%d, %v) = %d, %v; want %d, %v", lo, hole, at, found, want, wantFound)
		}
	}
}

func TestExtentMapAgainstModel(t *testing.T) {
	const size = 500
	for seed := range uint64(25) {
		r := rand.New(rand.NewPCG(seed, 0))
		f := plainFile{make([]source, size+1), make([]bool, size+1)}
		var m ExtentMap
		change := func() meta.Op {
			off := r.Uint64N(size)
			n := 1 + r.Uint64N(min(size-off, []uint64{3, 3, 3, 40}[r.IntN(4)]))
			op, e := meta.Op{Kind: meta.OpWrite}, meta.Extent{Off: off, Len: uint32(n)}
			switch k := r.IntN(100); {
			case k < 55:
				e.Block, e.From = &ids.BlockName{1 + byte(r.IntN(50))}, r.Uint32N(100)
			case k < 90:
				for range n {
					e.Data = append(e.Data, byte(r.Uint32()))
				}
			case k < 97:
				op = meta.Op{Kind: meta.OpPunch, Off: off, Len: n}
			case k < 98:
				op, e.Len = meta.Op{Kind: meta.OpSetAttr, Mask: meta.SetSize, Size: off}, uint32(size+1-off)
			}
			if op.Kind == meta.OpWrite {
				op.Extents = Extents{e}
			}
			for at := off; at < e.End(); at++ {
				f.bytes[at] = sourceAt(e, at)
			}
			if !m.Empty() {
				f.learn(off, e.End())
			}
			m.Apply([]meta.Op{op})
			return op
		}
		for range 400 {
			switch k := r.IntN(100); {
			case k < 84:
				change()
			case k < 96: // a page arrives after further changes
				lo, hi := uint64(0), Uncut
				if r.IntN(5) > 0 {
					lo = r.Uint64N(size)
				}
				if r.IntN(3) > 0 {
					hi = lo + 1 + r.Uint64N(size-lo)
				}
				var during []meta.Op
				var page Extents
				for i, n := 0, r.IntN(3); i <= n; i++ {
					if i == 0 || r.IntN(2) == 0 {
						page = f.page(lo, hi)
					}
					if i < n {
						during = append(during, change())
					}
				}
				m.Fill(lo, hi, page)
				m.Apply(during)
				f.learn(lo, hi)
				for i := range during {
					if c, ok := cleared(&during[i]); ok {
						f.learn(c.Lo, c.Hi)
					} else {
						f.learn(during[i].Extents[0].Off, during[i].Extents[0].End())
					}
				}
			case k < 97:
				keep, limit := Range{100, 110}, 100*entryMemory
				m.Trim(limit, []Range{keep})
				if m.Memory() > limit {
					t.Fatalf("seed %d: %d bytes remain", seed, m.Memory())
				}
				for off := range uint64(size + 1) {
					f.known[off] = f.known[off] && (keep.Lo <= off && off < keep.Hi || m.Known(off, off+1))
				}
			case k < 98:
				m.ForgetInline()
				for off := range f.known {
					f.known[off] = f.known[off] && !f.bytes[off].inline
				}
			case k < 99:
				m.ForgetBlocks()
				for off := range f.known {
					f.known[off] = f.known[off] && f.bytes[off].inline
				}
			default:
				m = ExtentMap{}
				clear(f.known)
			}
			f.check(t, &m, r)
		}
	}
}

// Trim drops inline extents last, and ends even if it may drop nothing.
func TestTrimSparesInlineExtents(t *testing.T) {
	var all Extents
	for i := range uint64(1000) {
		if all = append(all, meta.Extent{Off: i, Len: 1}); i%100 == 0 {
			all[i].Data = []byte{1}
		} else {
			all[i].Block = new(ids.BlockName)
		}
	}
	var m ExtentMap
	m.Set(all)
	if m.Trim(0, []Range{{0, Uncut}}); !m.Complete() {
		t.Error("a range was not kept")
	}
	if m.Trim(100*entryMemory, nil); m.Memory() > 100*entryMemory || m.InlineBytes() != 10 {
		t.Errorf("%d bytes remain, with %d inline", m.Memory(), m.InlineBytes())
	}
	if m.Trim(0, nil); m.Memory() != 0 {
		t.Errorf("%d bytes remain", m.Memory())
	}
}

// Overwrites reuse the places of the data and blocks that they replace.
func TestOverwritesLeaveNoPayloads(t *testing.T) {
	var m ExtentMap
	m.Fill(0, 1, nil)
	for i := range 1000 {
		m.Put(meta.Extent{Len: 1, Data: []byte{1}})
		m.Put(meta.Extent{Len: 1, Block: &ids.BlockName{byte(i)}})
	}
	if n := len(m.tree.payloads); n > 2 {
		t.Errorf("%d places for one extent", n)
	}
}
