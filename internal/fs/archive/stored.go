package archive

import (
	"context"
	"encoding/binary"
	"errors"
	"io"

	"github.com/unum-os/unum/internal/base/errs"
)

// A Damage is the error of a read that has reached bytes which are lost. The read returns the bytes before them.
type Damage struct {
	End int64 // the offset at which reading may succeed again
	Err error // of class Corrupt
}

func (d *Damage) Error() string { return d.Err.Error() }
func (d *Damage) Unwrap() error { return d.Err }

// IndexReader reads an index that WriteIndex has written.
type IndexReader interface {
	io.ReaderAt
	Size() (int64, error)
}

// Stored is an archive that can be read at any offset. Its readers must never return a wrong byte, and report lost
// ones as a Damage. It is not safe for concurrent use.
type Stored struct {
	Data  io.ReaderAt
	Index IndexReader // nil: there is none, so all of Data is read to build one
	// Check is given the archive's head, unless that is lost, and may refuse it.
	Check func(*Head) error
	// Scanning, if set, is called before all of Data is read, with the index's damage if that is the reason.
	Scanning func(cause error)

	loaded    bool
	head      *Head
	pages     []pageRef
	built     [][]byte // the compressed pages of an index that scan has built
	gap       *gap
	unchecked bool
}

// Head returns the archive's head, or nil if that is lost.
func (s *Stored) Head(ctx context.Context) (*Head, error) {
	err := s.load(ctx)
	return s.head, err
}

// Unchecked reports whether the archive was read without an index, and damage kept its final checksum from being compared.
func (s *Stored) Unchecked() bool { return s.unchecked }

// load reads the directory of the index, or builds an index.
func (s *Stored) load(ctx context.Context) (err error) {
	if s.loaded {
		return nil
	}
	if s.Index != nil {
		if err = s.readDirectory(); err != nil && !errs.Has(err, errs.Corrupt) {
			return err
		}
	}
	if s.Index == nil || err != nil {
		return s.rebuild(ctx, err)
	}
	return s.checkHead()
}

// rebuild replaces the index with one that is built from the data.
func (s *Stored) rebuild(ctx context.Context, cause error) error {
	s.Index, s.loaded, s.head = nil, false, nil
	if s.Scanning != nil {
		s.Scanning(cause)
	}
	if err := s.scan(ctx); err != nil {
		return err
	}
	return s.checkHead()
}

func (s *Stored) checkHead() (err error) {
	if s.head != nil && s.Check != nil {
		err = s.Check(s.head)
	}
	s.loaded = err == nil
	return err
}

func (s *Stored) readIndex(off, size int64) ([]byte, error) {
	b := make([]byte, size)
	if n, err := s.Index.ReadAt(b, off); n < len(b) && err == io.EOF {
		return nil, errBad
	} else if n < len(b) {
		return nil, err
	}
	return b, nil
}

func (s *Stored) readDirectory() error {
	end, err := s.Index.Size()
	if err != nil {
		return err
	}
	if end -= lengthSize; end < 0 {
		return errBad
	}
	b, err := s.readIndex(end, lengthSize)
	if err != nil {
		return err
	}
	size := binary.BigEndian.Uint64(b)
	if size > uint64(min(end, maxDirectory)) {
		return errBad
	}
	if b, err = s.readIndex(end-int64(size), int64(size)); err != nil {
		return err
	}
	s.head, s.pages = new(Head), nil
	if b, err = cutRecord(b, s.head); err == nil {
		err = s.head.supported()
	}
	next := int64(0) // pages leave no room between them, so a directory that lacks one is noticed
	for err == nil && len(b) > 0 {
		var p pageRef
		if b, err = cutRecord(b, &p); err == nil && (p.Off != next || p.Len <= 0 || p.Len > maxPage) {
			err = errBad
		}
		s.pages, next = append(s.pages, p), next+p.Len
	}
	if err == nil && next != end-int64(size) {
		return errBad
	}
	return err
}

// errRebuilt says that a page of an index was damaged, and that the caller must start again with the new index.
var errRebuilt = errors.New("the index was rebuilt")

// readPage returns the records of a page.
func (s *Stored) readPage(ctx context.Context, p pageRef) (records []indexRecord, err error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	var b []byte
	if s.Index != nil {
		b, err = s.readIndex(p.Off, p.Len)
	} else {
		b, err = s.builtPage(p)
	}
	for err == nil && len(b) > 0 {
		var r indexRecord
		if b, err = cutRecord(b, &r); err == nil && (!r.valid() || r.isMove() != p.Moves) {
			err = errBad
		}
		records = append(records, r)
	}
	if s.Index != nil && errs.Has(err, errs.Corrupt) {
		if err = s.rebuild(ctx, err); err == nil {
			err = errRebuilt
		}
	}
	return records, err
}

// eachRecord calls f with the records of the selected pages, except for pieces of a file whose entry is in another page
// that was not selected.
func (s *Stored) eachRecord(ctx context.Context, moves bool, selected func(pageRef) bool, f func(*indexRecord) error) error {
	orphans := true
	for _, p := range s.pages {
		if p.Moves != moves {
			continue
		}
		if !moves && !selected(p) {
			orphans = true
			continue
		}
		records, err := s.readPage(ctx, p)
		for i := 0; i < len(records) && err == nil; i++ {
			if orphans = orphans && records[i].isPiece(); !orphans {
				err = f(&records[i])
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// cursorAt reads an archive from an offset on. An archive says where it ends, so an earlier end is damage.
type cursorAt struct {
	data io.ReaderAt
	off  int64
}

// endless is the End of a Damage after which nothing can be read.
const endless = 1 << 62

func (c *cursorAt) Read(b []byte) (int, error) {
	n, err := c.data.ReadAt(b, c.off)
	if c.off += int64(n); n > 0 && (err == io.EOF || errors.As(err, new(*Damage))) {
		return n, nil
	} else if err == io.EOF {
		err = &Damage{endless, errs.E(errs.Corrupt, "", "", "the backup ends too early, after %d bytes", c.off)}
	}
	return n, err
}
