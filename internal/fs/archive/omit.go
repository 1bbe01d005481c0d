package archive

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// omits reports whether a name is left out because it is too deep or its content cannot be read, and tells
// the source. It reads a file once before it is sent: an entry that has begun cannot be taken back.
func (s *sender) omits(e *entry, path walkPath) (bool, error) {
	if err := s.checkNesting(path); err != nil {
		if s.src.Omit == nil {
			return false, err
		}
		s.src.Omit(string(path))
		return true, nil
	}
	if s.src.Omit == nil || e.Mode != unix.S_IFREG {
		return false, nil
	}
	c := cursor{s: s, ino: e.Ino}
	for off := uint64(0); off < e.now.Size; {
		x, err := c.at(off)
		if err != nil || x == nil || x.Off >= e.now.Size {
			return false, err
		}
		off = min(x.End(), e.now.Size)
		err = c.content(x, x.Off, off, func([]byte) error { return nil })
		if errors.As(err, new(unread)) && (errs.Has(err, errs.NotFound) || errs.Has(err, errs.Corrupt) || errs.Has(err, errs.IO) || errs.Has(err, errs.Unavailable)) {
			s.src.Omit(string(path))
			return true, nil
		}
		if err != nil {
			return false, err
		}
	}
	return false, nil
}
