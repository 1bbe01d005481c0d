package segment

import (
	"bytes"
	"errors"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// Errors of ReadRange that say nothing against the disk.
var (
	ErrPacked  = errors.New("the block is compressed")
	ErrNoTable = errors.New("the block has no page checksums")
)

// addTable gives a record its page checksums, if it is to have them.
func (s *Store) addTable(r *pending) {
	if !r.packed && len(r.Data) > 0 && !s.cfg.Unpaged {
		r.table = blockrange.NewTable(r.Name, r.Data)
	}
}

// addTableToCopy is addTable for a copy. A read by range trusts page checksums as it would the block's hash. A payload can
// be wrong despite its own checksum, so it must match its name first. Otherwise the copy's first read hashes it, and drops it.
func (s *Store) addTableToCopy(r *pending) {
	if r.table == nil && !r.packed && s.cfg.Matches != nil && s.cfg.Matches(r.Name, r.Data) {
		s.addTable(r)
	}
}

// readSegment reports whether it has filled b.
func (s *Store) readSegment(num uint32, b []byte, off int64) bool {
	h, err := s.files.get(num)
	if err != nil {
		return false
	}
	defer s.files.put(h)
	n, _ := h.file.ReadAt(b, off)
	return n == len(b)
}

// ReadRange fills dst with a block's bytes from a position on, and returns the block's size. It reads and verifies only
// the pages that the range touches. It fails with class NotFound, Unavailable or, for a range outside the block, Invalid;
// or with ErrPacked.
//
// After ErrNoTable or any other error, the caller should read the whole block, verify its hash and call RestoreTable.
// ReadRange itself forgets no block, because the damage may be in the page checksums alone.
func (s *Store) ReadRange(name Name, from int, dst []byte) (size int, err error) {
	at := s.peek(name)
	e := at.at
	switch {
	case at.err != nil:
		return 0, errs.Wrap(at.err, "read block", short(name))
	case !e.exists():
		return 0, errAbsent
	case e.len.packed():
		return 0, ErrPacked
	}
	block := blockrange.Stored{Name: name, Off: int64(e.off) + recordSize, Size: int(e.len.bytes())}
	if table, size := s.tables.Get(name); table != nil && size == block.Size {
		block.Table = table
	} else if !e.len.paged() {
		return 0, ErrNoTable
	}
	h, err := s.files.get(e.segment)
	if err != nil { // it may just have been cleaned
		return 0, &errs.Error{Op: "read block", Subject: short(name), Class: errs.IO, Err: err}
	}
	defer s.files.put(h)
	block.File = h.file
	if err := block.Read(from, dst); err != nil {
		return 0, errs.Wrap(err, "read block", short(name))
	}
	return block.Size, nil
}

// errAbsent does not name the block, because a node without a copy gets it for every read.
var errAbsent = errs.E(errs.NotFound, "read block", "", "not in the store")

// RestoreTable makes a block readable by range. The caller has verified data against the name. The checksums of a
// record that has none are kept in memory. A record whose checksums are damaged is reported and written anew; if that
// fails, they are kept in memory too.
func (s *Store) RestoreTable(name Name, data []byte) (damaged bool, err error) {
	e := s.peek(name).at
	if !e.exists() || e.len.packed() || int(e.len.bytes()) != len(data) {
		return false, nil
	}
	if !e.len.paged() {
		s.tables.Add(name, data)
		return false, nil
	}
	want, got := blockrange.NewTable(name, data), make([]byte, e.len.tableSize())
	if s.readSegment(e.segment, got, e.tableOff()) && bytes.Equal(got, want) || s.peek(name).at != e {
		return false, nil
	}
	s.tables.Add(name, data)
	s.note(e.segment, e.tableOff(), errs.E(errs.Corrupt, "read block", short(name), "its page checksums are damaged"))
	mended := &pending{Block: Block{name, data}, crc: checksum(data), from: e}
	s.addTable(mended)
	if _, err := s.putCopies([]*pending{mended}); err != nil {
		return true, err
	}
	s.tables.Remove(name)
	return true, nil
}

// tableOff returns where a record's page checksums begin.
func (e entry) tableOff() int64 { return int64(e.off) + recordSize + int64(e.len.bytes()) }

// tableMatches reports whether a record's payload, if it is paged, is followed by its page checksums.
func tableMatches(name Name, p payload, body []byte) bool {
	size := int(p.bytes())
	return !p.paged() || len(body) >= size && bytes.Equal(body[size:], blockrange.NewTable(name, body[:size]))
}

// rewriteTable completes a record in the last segment whose page checksums a crash may have torn. The record may also
// have been acknowledged, so it is not discarded.
func rewriteTable(f disk.File, name Name, e entry) error {
	data := make([]byte, e.len.bytes())
	if n, err := f.ReadAt(data, int64(e.off)+recordSize); n < len(data) {
		return err
	}
	if checksum(data) != e.crc { // it matched a moment ago; a read will find out
		return nil
	}
	_, err := f.WriteAt(blockrange.NewTable(name, data), e.tableOff())
	return err
}
