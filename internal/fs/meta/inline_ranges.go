package meta

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Range is the bytes of a file from Off up to End.
type Range struct{ Off, End uint64 }

// InlineWrite says where a command has put inline extents into a file, including those that it has split. The leader
// thus finds them without reading the file's other extents.
type InlineWrite struct {
	Ino    ids.Inode
	Ranges []Range
	Size   uint64 // of the file, after the command
	Grew   bool   // the file has more data than before
	Older  bool   // the file may also have inline data from earlier commands
}

// add appends a range, or extends the last one.
func (w *InlineWrite) add(r Range) {
	if n := len(w.Ranges); n > 0 && w.Ranges[n-1].End == r.Off {
		w.Ranges[n-1].End = r.End
	} else {
		w.Ranges = append(w.Ranges, r)
	}
}

// inlineWrites returns Results.Inline. It omits the files that a build of the index has listed.
func (t *txn) inlineWrites() (out []InlineWrite) {
	for _, w := range t.indexer.inlined {
		if n := t.nodes[w.Ino]; n != nil && !n.gone {
			w.Size, w.Grew = n.Attr.Size, n.Attr.Alloc > n.stored.Bytes
			out = append(out, w)
		}
	}
	return out
}

// InlineExtents returns the inline extents of a file that begin within the ranges, which are ascending and disjoint.
func (v View) InlineExtents(ino ids.Inode, ranges []Range) (out []Extent, err error) {
	defer kv.Catch(&err)
	s := &v.s
	lo := s.Key(tagExtent, uint64(ino))
	it := s.Present(lo, kv.After(lo))
	defer it.Close() // its errors are checked after each range
	for _, r := range ranges {
		it.SetBounds(s.Key(tagExtent, uint64(ino), r.Off), s.Key(tagExtent, uint64(ino), r.End))
		x := extents{s: s, it: it, valid: it.First()}
		for e, ok := x.next(); ok; e, ok = x.next() {
			if e.Data != nil {
				out = append(out, e)
			}
		}
	}
	return out, nil
}
