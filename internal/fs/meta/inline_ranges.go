package meta

import (
	"iter"
	"slices"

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
			w.Size, w.Grew = n.Attr.Size, n.Attr.Alloc > n.storedAlloc
			out = append(out, w)
		}
	}
	return out
}

// InlineExtents returns the inline extents of a file that begin within the ranges, which are ascending and disjoint.
func (v View) InlineExtents(ino ids.Inode, ranges []Range) (out []Extent, err error) {
	defer kv.Catch(&err)
	for _, r := range ranges {
		out = slices.AppendSeq(out, v.s.inlineWithin(ino, r))
	}
	return out, nil
}

// inlineWithin yields the inline extents that begin within a range. As long as they follow each other from its start, it
// looks them up: a lookup of a recent key ends in the memtable, whereas a search reads every level of the database.
func (s *store) inlineWithin(ino ids.Inode, r Range) iter.Seq[Extent] {
	return func(yield func(Extent) bool) {
		recent := *s
		if batch, ok := s.Reader.(*kv.BatchReader); ok { // its iterators read every level too
			recent.Reader = batch.Reader
		}
		at := r.Off
		for at < r.End {
			var e Extent
			if !recent.Load(s.Key(tagExtent, uint64(ino), at), &e) || e.check().refused() { // the search reports damage
				break
			}
			if e.Data != nil && !yield(e) {
				return
			}
			at = e.End()
		}
		if at >= r.End {
			return
		}
		it := s.extentsFrom(ino, at, r.End)
		defer it.close()
		for e, ok := it.next(); ok; e, ok = it.next() {
			if e.Data != nil && e.Off >= at && !yield(e) {
				return
			}
		}
	}
}
