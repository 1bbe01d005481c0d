package journal

import (
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// span is a range of bytes [lo, hi).
type span struct{ lo, hi uint64 }

// chunkSize is small against a block, for a chunk takes memory for the gaps between its
// spans: programs write a page here and a page there in large files.
const chunkSize = 64 << 10

// chunk is up to chunkSize bytes of changed content of one file: the bytes from
// index*chunkSize on, of which the spans are set.
type chunk struct {
	base  uint64 // the offset of buf: that of the first write, until one lies before it
	buf   []byte
	spans []span // file offsets, sorted, not touching
}

// Pending is what has been done to one file and is not committed: first a cut, then
// content, then attributes. Its methods are not to be called at the same time.
type Pending struct {
	Cut    uint64 // least size it was cut to; Uncut: none
	Grown  bool   // size or content changed
	Set    uint32 // meta.SetMode and so on: attributes whose values are the file's
	Mtime  int64  // the file's, when this was taken to be shipped; for the caller
	chunks map[uint64]*chunk
	bytes  int
	pieces int               // spans in all chunks
	sealed map[uint64]*Block // by index in the file; nil for one that has changed since; see Seal
}

// Uncut is the cut of a file that was not cut: everything lies below it.
const Uncut = ^uint64(0)

// NewPending returns one with nothing in it.
func NewPending() *Pending { return &Pending{Cut: Uncut, chunks: map[uint64]*chunk{}} }

// Empty reports whether nothing is pending. A nil Pending is empty.
func (p *Pending) Empty() bool {
	return p == nil || p.Cut == Uncut && !p.Grown && p.Set == 0
}

// Bytes is how much content is pending.
func (p *Pending) Bytes() int { return p.bytes }

// Cost is an upper bound for p's share of a log record without its content.
func (p *Pending) Cost() int {
	if p.Empty() {
		return 0
	}
	return fileCost + pieceCost*p.pieces
}

// Write puts data at off. If it stays, nobody else changes it as long as p is in use:
// then what covers all that a chunk has is not copied.
func (p *Pending) Write(off uint64, data []byte, stays bool) {
	p.Grown = true
	for len(data) > 0 {
		p.unseal(off / ids.MaxBlock)
		i := off / chunkSize
		start, c := i*chunkSize, p.chunks[i]
		if c == nil {
			c = &chunk{base: off}
			p.chunks[i] = c
		} else if off < c.base {
			c.base, c.buf = start, append(make([]byte, c.base-start, chunkSize), c.buf...)
		}
		rel := off - c.base
		n := min(uint64(len(data)), start+chunkSize-off)
		if stays && off == start && int(n) >= len(c.buf) {
			c.buf = data[:n:n]
		} else if need := int(rel + n); need > len(c.buf) {
			if need > cap(c.buf) {
				size := max(4096, cap(c.buf))
				for size < need {
					size *= 2
				}
				b := make([]byte, need, min(size, chunkSize))
				copy(b, c.buf)
				c.buf = b
			} else {
				c.buf = c.buf[:need]
			}
		}
		copy(c.buf[rel:], data[:n])
		spans := len(c.spans)
		p.bytes += c.add(span{off, off + n})
		p.pieces += len(c.spans) - spans
		off += n
		data = data[n:]
	}
}

// add marks s as set and returns by how many bytes the set grew.
func (c *chunk) add(s span) int {
	i := 0
	for i < len(c.spans) && c.spans[i].hi < s.lo {
		i++
	}
	j, covered := i, uint64(0)
	for j < len(c.spans) && c.spans[j].lo <= s.hi {
		covered += c.spans[j].hi - c.spans[j].lo
		s.lo, s.hi = min(s.lo, c.spans[j].lo), max(s.hi, c.spans[j].hi)
		j++
	}
	c.spans = slices.Replace(c.spans, i, j, s)
	return int(s.hi - s.lo - covered)
}

// Truncate drops content from size on and remembers the cut.
func (p *Pending) Truncate(size uint64) {
	p.Cut = min(p.Cut, size)
	p.Drop(size, Uncut)
}

// Drop forgets content within [lo, hi).
func (p *Pending) Drop(lo, hi uint64) {
	for i, c := range p.chunks {
		var keep []span
		for _, s := range c.spans {
			n := s.hi - s.lo
			if s.lo < lo {
				keep = append(keep, span{s.lo, min(s.hi, lo)})
				n -= min(s.hi, lo) - s.lo
			}
			if s.hi > hi {
				keep = append(keep, span{max(s.lo, hi), s.hi})
				n -= s.hi - max(s.lo, hi)
			}
			if p.bytes -= int(n); n > 0 {
				p.unseal(i * chunkSize / ids.MaxBlock)
			}
		}
		p.pieces += len(keep) - len(c.spans)
		if c.spans = keep; len(keep) == 0 {
			delete(p.chunks, i)
		}
	}
}

// Patch is changed content, copied.
type Patch struct {
	Off  uint64
	Data []byte
}

// patches appends copies of what is set within [off, end).
func (p *Pending) patches(out []Patch, off, end uint64) []Patch {
	for i := off / chunkSize; i*chunkSize < end; i++ {
		c := p.chunks[i]
		if c == nil {
			continue
		}
		for _, s := range c.spans {
			lo, hi := max(s.lo, off), min(s.hi, end)
			if lo < hi {
				out = append(out, Patch{lo, append([]byte(nil), c.buf[lo-c.base:hi-c.base]...)})
			}
		}
	}
	return out
}

// Over says what programs see within [off, end) of a file with two rounds of changes: the
// committed content below a size, zeros from there on, and over both the patches, in order.
func Over(older, newer *Pending, off, end uint64) (below uint64, over []Patch) {
	below = end
	if newer != nil {
		below = min(end, newer.Cut)
	}
	if older != nil {
		over = older.patches(over, off, below)
		below = min(below, older.Cut)
	}
	if newer != nil {
		over = newer.patches(over, off, end)
	}
	return below, over
}

// run is changed content without a gap, within one block's length.
type run struct {
	lo    uint64
	n     int
	parts [][]byte // of the chunks that it lies in
}

// inline returns copies of the run as extents that carry their data.
func (r run) inline(es []meta.Extent) []meta.Extent {
	var data []byte
	off, left := r.lo, r.n
	for _, part := range r.parts {
		for len(part) > 0 {
			if data == nil {
				data = make([]byte, 0, min(left, meta.MaxInline))
			}
			n := min(len(part), cap(data)-len(data))
			if data, part = append(data, part[:n]...), part[n:]; len(data) == cap(data) {
				es = append(es, meta.Extent{Off: off, Len: uint32(len(data)), Data: data})
				off, left, data = off+uint64(len(data)), left-len(data), nil
			}
		}
	}
	return es
}

// runs returns what is set, in order.
func (p *Pending) runs() []run {
	var out []run
	for _, i := range slices.Sorted(maps.Keys(p.chunks)) {
		c := p.chunks[i]
		for _, s := range c.spans {
			if n := len(out); n == 0 || out[n-1].lo+uint64(out[n-1].n) != s.lo || s.lo%ids.MaxBlock == 0 {
				out = append(out, run{lo: s.lo})
			}
			r := &out[len(out)-1]
			r.n += int(s.hi - s.lo)
			r.parts = append(r.parts, c.buf[s.lo-c.base:s.hi-c.base])
		}
	}
	return out
}

// Content returns what is set below a size, in order: each extent has its bytes with it.
func (p *Pending) Content(below uint64) []meta.Extent {
	var out []meta.Extent
	for _, r := range p.runs() {
		if r.lo < below {
			data := slices.Concat(r.parts...)[:min(uint64(r.n), below-r.lo)]
			out = append(out, meta.Extent{Off: r.lo, Len: uint32(len(data)), Data: data})
		}
	}
	return out
}

// Merge puts newer over p: p becomes both.
func (p *Pending) Merge(newer *Pending) {
	if newer.Cut != Uncut {
		p.Truncate(newer.Cut)
	}
	for _, c := range newer.chunks {
		for _, s := range c.spans {
			p.Write(s.lo, c.buf[s.lo-c.base:s.hi-c.base], false)
		}
	}
	p.Grown = p.Grown || newer.Grown
	p.Set |= newer.Set
}
