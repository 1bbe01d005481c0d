package archive

import (
	"bytes"
	"cmp"
	"crypto/sha256"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// contentCheck compares a file with the pieces that an outline has for it, from its beginning to its end.
type contentCheck struct {
	*File
	c       *checker
	was, is cursor
	off     uint64 // all before it is confirmed
}

// checkContent expects the old content between the pieces if kept is set, and otherwise zeros.
func (c *checker) checkContent(ino ids.Inode, f *File, kept bool) *contentCheck {
	return &contentCheck{File: f, c: c, was: cursor{s: &c.sender, ino: ino, then: true, end: !kept}, is: cursor{s: &c.sender, ino: ino}}
}

func (f *contentCheck) piece(s *step) error {
	if f == nil || s.Off < f.off || s.Off > f.Size || s.Len > f.Size-s.Off || s.Act == actData && s.Len > maxHeader {
		return errBad
	}
	if err := f.untouched(s.Off); err != nil {
		return err
	}
	if f.off = s.Off + s.Len; s.Act == actHole {
		return f.c.zero(f.is, s.Off, f.off, f.Path)
	}
	sum := sha256.New()
	err := f.is.copyTo(sum, s.Off, f.off)
	return cmp.Or(err, f.c.unless(bytes.Equal(sum.Sum(nil), s.Data), f.Path))
}

// untouched confirms the content up to limit, for which the outline has no piece. It reads only extents that differ.
func (f *contentCheck) untouched(limit uint64) error {
	for f.off < limit {
		off, end := f.off, limit
		var at [2]*meta.Extent // then and now; nil: a hole
		for i, c := range []*cursor{&f.was, &f.is} {
			switch e, err := c.at(off); {
			case err != nil:
				return err
			case e == nil:
			case e.Off > off:
				end = min(end, e.Off)
			default:
				end, at[i] = min(end, e.End()), e
			}
		}
		if f.off = end; at[0] == at[1] || at[0] != nil && at[1] != nil && same(at[0], at[1], off, end) {
			continue
		}
		var was, is bytes.Buffer
		if err := cmp.Or(f.was.copyTo(&was, off, end), f.is.copyTo(&is, off, end), f.c.unless(bytes.Equal(was.Bytes(), is.Bytes()), f.Path)); err != nil {
			return err
		}
	}
	return nil
}
