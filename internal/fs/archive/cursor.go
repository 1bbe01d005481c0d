package archive

import (
	"io"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// pageExtents is how many extents are read at a time, and pageData of how many bytes of
	// their own about.
	pageExtents = 256
	pageData    = 1 << 20
	// leastHole is the first length, in bytes, below which holes are sent as zeros, when a file has more
	// than maxParts parts. It is doubled until they are few enough.
	leastHole = 4096
)

// cursor goes over the extents of a file.
type cursor struct {
	s    *sender
	then bool
	ino  ids.Inode
	page []meta.Extent
	end  bool // there are no more pages
}

// at returns the first extent that reaches beyond off, which is never less than before; nil: there
// is none.
func (c *cursor) at(off uint64) (*meta.Extent, error) {
	for {
		for len(c.page) > 0 && c.page[0].End() <= off {
			c.page = c.page[1:]
		}
		if len(c.page) > 0 {
			return &c.page[0], nil
		}
		if c.end {
			return nil, nil
		}
		if err := c.s.look(func(then, now meta.View) error {
			if c.then {
				return c.read(then, off)
			}
			return c.read(now, off)
		}); err != nil {
			return nil, err
		}
	}
}

// read reads the next page.
func (c *cursor) read(v meta.View, off uint64) error {
	page, more, err := v.Extents(c.ino, off, pageExtents, pageData)
	c.page, c.end = page, !more
	return err
}

// parts returns where the file has data from here on, up to most ranges. The last one ends where the file does, and
// may be empty. The others are rounded outwards to whole units, because GNU tar reads each from a new one.
func (c cursor) parts(size uint64, most int) ([]part, error) {
	for hole := uint64(0); ; hole = max(leastHole, 2*hole) {
		var ps []part
		c := c // from the first extent each time
		for off := uint64(0); len(ps) < most; {
			e, err := c.at(off)
			if err != nil {
				return nil, err
			}
			if e == nil || off >= size || e.Off >= size {
				if len(ps) == 0 || off < size {
					ps = append(ps, part{size, 0})
				}
				return ps, nil
			}
			from := max(off, e.Off&^(unit-1))
			off = min(e.End()+-e.End()%unit, size)
			if n := len(ps); n > 0 && from-(ps[n-1].off+ps[n-1].len) <= hole {
				ps[n-1].len = off - ps[n-1].off
			} else {
				ps = append(ps, part{from, off - from})
			}
		}
	}
}

// zeros is what is written for holes that are too small.
var zeros [64 << 10]byte

// copyTo writes a range of a file as it is.
func (c *cursor) copyTo(w io.Writer, off, end uint64) error {
	for off < end {
		e, err := c.at(off)
		if err != nil {
			return err
		}
		if e == nil || e.Off > off {
			to := end
			if e != nil {
				to = min(to, e.Off)
			}
			for off < to {
				n, err := w.Write(zeros[:min(uint64(len(zeros)), to-off)])
				if err != nil {
					return err
				}
				off += uint64(n)
			}
			continue
		}
		to := min(end, e.End())
		if err := c.content(e, off, to, func(b []byte) error { _, err := w.Write(b); return err }); err != nil {
			return err
		}
		off = to
	}
	return nil
}

// unread is the error of a file's content that is not to be had, until the file's name is added to it.
type unread struct{ error }

func (u unread) Unwrap() error { return u.error }

// content calls f with the bytes of a range within an extent of the cursor's file.
func (c cursor) content(e *meta.Extent, off, end uint64, f func(b []byte) error) error {
	s, p := c.s, e.Part(off, end)
	if p.Block == nil {
		return f(p.Data)
	}
	// Small files share blocks. Without the cache, each would read and hash the whole block again.
	b, done, err := s.src.Blocks.Borrow(s.ctx, *p.Block, e.From == 0)
	if err != nil { // the reader of a backup may pause for long, while compaction moves the bytes
		c.page, c.end = nil, false
		now, lerr := c.at(off)
		if lerr != nil {
			return lerr
		}
		if now == nil || now.Block == nil || *now.Block == *p.Block || now.Off > off || now.End() < end {
			return unread{err}
		}
		return c.content(now, off, end, f)
	}
	defer done()
	if uint64(p.From)+uint64(p.Len) > uint64(len(b)) {
		return unread{errs.E(errs.Corrupt, "", "", "block %x has %d bytes, but the metadata refers to %d", p.Block[:4], len(b), uint64(p.From)+uint64(p.Len))}
	}
	return f(b[p.From:][:p.Len])
}
