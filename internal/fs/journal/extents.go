package journal

import (
	"iter"
	"sort"

	"github.com/unum-os/unum/internal/fs/meta"
)

// Extents say where a file's committed content is, on which lies what is pending: sorted, not
// overlapping.
type Extents []meta.Extent

// From returns the index of the first extent that ends after off.
func (x Extents) From(off uint64) int {
	return sort.Search(len(x), func(i int) bool { return x[i].Off+uint64(x[i].Len) > off })
}

// Range yields the extents that reach into [lo, hi), uncut and in order.
func (x Extents) Range(lo, hi uint64) iter.Seq[meta.Extent] {
	return func(yield func(meta.Extent) bool) {
		for i := x.From(lo); lo < hi && i < len(x) && x[i].Off < hi && yield(x[i]); i++ {
		}
	}
}

// Without returns x with [lo, hi) removed.
func (x Extents) Without(lo, hi uint64) Extents {
	i := x.From(lo)
	if lo >= hi || i == len(x) || x[i].Off >= hi {
		return x
	}
	j := i
	for j < len(x) && x[j].Off < hi {
		j++
	}
	var mid Extents
	if e := x[i]; e.Off < lo {
		mid = append(mid, e.Part(e.Off, lo))
	}
	if e := x[j-1]; e.Off+uint64(e.Len) > hi {
		mid = append(mid, e.Part(hi, e.Off+uint64(e.Len)))
	}
	out := make(Extents, 0, len(x)-(j-i)+len(mid))
	return append(append(append(out, x[:i]...), mid...), x[j:]...)
}

// with returns x with e put over what it overlaps.
func (x Extents) with(e meta.Extent) Extents {
	end := e.Off + uint64(e.Len)
	if n := len(x); n == 0 || x[n-1].Off+uint64(x[n-1].Len) <= e.Off {
		return append(x, e)
	}
	i := x.From(e.Off)
	if i < len(x) && x[i].Off == e.Off && x[i].Len == e.Len {
		x[i] = e
		return x
	}
	x = x.Without(e.Off, end)
	i = x.From(e.Off)
	x = append(x, meta.Extent{})
	copy(x[i+1:], x[i:])
	x[i] = e
	return x
}

// Below returns x with nothing from size on.
func (x Extents) Below(size uint64) Extents { return x.Without(size, Uncut) }

// Inside returns a copy of those that have their bytes with them, inside the metadata.
func (x Extents) Inside() (out Extents) {
	for _, e := range x {
		if e.Data != nil {
			out = append(out, e)
		}
	}
	return out
}

// cleared returns the range that a truncation or a punch turns into a hole.
func cleared(op *meta.Op) (Range, bool) {
	if op.Kind == meta.OpPunch {
		return Range{op.Off, op.Off + op.Len}, true
	}
	return Range{op.Size, Uncut}, op.Kind == meta.OpSetAttr && op.Mask&meta.SetSize != 0
}

// After returns x as it is when the operations of a file have been committed.
func (x Extents) After(ops []meta.Op) Extents {
	for i := range ops {
		if r, ok := cleared(&ops[i]); ok {
			x = x.Without(r.Lo, r.Hi)
		}
		for _, e := range ops[i].Extents {
			x = x.with(e)
		}
	}
	return x
}
