package archive

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/zstdcodec"
)

// pageCodec compresses the pages of an index that scan builds.
var pageCodec = zstdcodec.New(zstdcodec.Limits{Size: maxPage, Encoders: 1})

// gap is a stretch of an archive without an index in which headers are lost. Nobody knows which entries and moves it had.
type gap struct {
	after  string // the last path before it
	before string // the first path behind it; "": it reaches to the end
	cause  error
}

// covers reports whether the gap may have had a path.
func (g *gap) covers(path string) bool { return walkOrder(path, g.after) >= 0 && g.endsAfter(path) }

func (g *gap) endsAfter(path string) bool { return g.before == "" || walkOrder(path, g.before) < 0 }

// scan builds an index in memory from the data. Damage within a file's content costs no entry, because the file's
// header says where the next one is. Damage to a header leaves a gap, which ends where findResumption says.
func (s *Stored) scan(ctx context.Context) error {
	s.built, s.gap, s.unchecked = nil, nil, false
	x := &indexer{store: func(page []byte) (int64, error) {
		s.built = append(s.built, slices.Clone(pageCodec.Compress(nil, page)))
		return int64(len(s.built) - 1), nil
	}}
	add := func(it *item, content int64) error {
		err := x.add(it, content)
		if g := s.gap; g != nil && g.before == "" && x.last != g.after {
			g.before = x.last
		}
		return err
	}
	r := NewReader(&cursorAt{data: s.Data})
	head, err := r.Next()
	if s.head = head; err == nil {
		r, err = s.walk(ctx, r, add)
	}
	if damage := new(Damage); errors.As(err, &damage) {
		s.gap, s.unchecked, x.changing = &gap{after: x.last, cause: damage.Err}, true, false
		var at int64
		if at, err = s.findResumption(ctx, damage.End, x.last); err == nil && at < endless {
			_, err = s.walk(ctx, s.readerAt(at), add)
		}
	} else if s.unchecked = r.partial; errs.Has(err, errs.Invalid) {
		err = errBad
	}
	if err == nil {
		err = x.finish()
	}
	s.pages = x.pages
	return err
}

func (s *Stored) builtPage(p pageRef) ([]byte, error) {
	return pageCodec.Decompress(nil, s.built[p.Off])
}

// readerAt returns a reader for the rest of the archive, from a header on.
func (s *Stored) readerAt(off int64) *Reader {
	r := NewReader(&cursorAt{s.Data, off})
	r.at, r.open, r.partial = off, true, true
	return r
}

// walk calls f with each item up to the archive's end, and skips damaged content. It returns the reader that it used last.
func (s *Stored) walk(ctx context.Context, r *Reader, f func(it *item, content int64) error) (*Reader, error) {
	for r.open {
		if ctx.Err() != nil {
			return r, context.Cause(ctx)
		}
		r.itemAt = r.at
		it, err := r.next()
		if it.note.Sum != nil && errors.As(err, new(*Damage)) { // only the repeated root is lost
			return r, nil
		} else if err != nil {
			return r, err
		}
		if err := f(&it, r.at); err != nil {
			return r, err
		}
		next := r.at + int64(r.left+r.pad)
		if r.partial && r.left > copySize { // no checksum needs the content
			r = s.readerAt(next)
		} else if err := r.skipContent(); errors.As(err, new(*Damage)) {
			r = s.readerAt(next)
		} else if err != nil {
			return r, err
		}
	}
	return r, nil
}

// findResumption returns the offset of the first header at or after from that can be trusted, or endless. The content of
// a file can look like headers, for example if it is itself an archive. A header therefore counts only if the headers
// from there on are in walk order and lead to the very end of the stream.
func (s *Stored) findResumption(ctx context.Context, from int64, lastPath string) (int64, error) {
	for from += -from & (unit - 1); from < endless; from += -from & (unit - 1) {
		var h [unit]byte
		_, err := io.ReadFull(&cursorAt{s.Data, from}, h[:])
		next := from + unit
		if sum, bad := inSum.number(&h); err == nil && bad == nil && sum == sumOf(&h) && (h[inType.from] == typeRecords || h[inType.from] == typeNote) {
			order := indexer{last: lastPath, begun: true, store: func([]byte) (int64, error) { return 0, nil }}
			var r *Reader
			if r, err = s.walk(ctx, s.readerAt(from), order.add); err == nil {
				var tail [2*unit + 1]byte
				if n, end := s.Data.ReadAt(tail[:], r.at); n == 2*unit && end == io.EOF {
					return from, nil
				} else if end != nil && end != io.EOF && !errs.Has(end, errs.Corrupt) {
					return 0, end
				}
			}
			next = max(next, r.itemAt) // the item that has failed may be the first true one
		}
		if damage := new(Damage); errors.As(err, &damage) {
			next = max(next, damage.End)
		} else if err != nil && !errs.Has(err, errs.Corrupt) {
			return 0, err
		}
		from = next
	}
	return endless, nil
}
