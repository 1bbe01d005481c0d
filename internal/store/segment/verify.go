package segment

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// Verified is what Verify found in a segment.
type Verified struct {
	Bytes   int64 // read
	Damaged int   // places that were not as they were written
	Mended  int   // of these: by what else the segment has
}

// Verifier is who has Verify read.
type Verifier struct {
	// Is reports whether data is the block of that name.
	Is func(name Name, data []byte) bool
	// Lost is told of each block whose bytes are damaged. The store has just forgotten it: a put
	// writes it anew.
	Lost func(name Name)
	// Pace is called after each read, with how many bytes it was for and why it failed, if it
	// did; the next one is when it returns. An error of it ends Verify.
	Pace func(bytes int64, err error) error
}

// Next returns the number of the first segment from from on, or 0, also while loading. A block that is moved comes to a greater one.
func (s *Store) Next(from uint32) uint32 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.usable() != nil {
		return 0
	}
	return s.usage.next(from)
}

// Verify reads the blocks of a segment from the disk, not from what the kernel remembers of it, and
// what else is needed to find them when the store is opened again. A damaged index file is written
// anew. Where a header or page checksums are damaged all blocks are moved to another segment, and this one is removed.
// It fails if that cannot be, or the store is closed, or with v.Pace's error; what it returns counts
// all the same. A segment that is gone has no damage.
func (s *Store) Verify(ctx context.Context, num uint32, v Verifier) (r Verified, err error) {
	places, err := s.living(num)
	if err != nil || len(places) == 0 { // Clean removes it, if that can be
		return r, err
	}
	torn, err := s.verifyHeader(num, &r, v)
	if errors.Is(err, fs.ErrNotExist) { // its blocks are found damaged below, and it is seldom the only one
		defer func() {
			if err == nil {
				err = s.FindMissing()
			}
		}()
	} else if err != nil {
		return r, err
	}
	bp := writeBuffers.Get().(*[]byte)
	defer writeBuffers.Put(bp)
	for _, p := range places {
		if ctx.Err() != nil {
			return r, interrupted(ctx, s.dir)
		}
		whole, damaged, err := s.verifyBlock(p, (*bp)[:cap(*bp)], v.Is)
		r.Bytes += p.at.span()
		switch {
		case damaged && s.bad(p.name, p.at, err): // else it lies elsewhere by now
			r.Damaged++
			v.Lost(p.name)
		case damaged:
		case err != nil:
			return r, err
		case !whole:
			torn++
		}
		if err := v.Pace(p.at.span(), err); err != nil {
			return r, err
		}
	}
	r.Damaged += torn
	if torn > 0 {
		if err := s.evacuate(ctx, num); err != nil {
			return r, err
		}
		r.Mended += torn
		return r, nil
	}
	return r, s.verifyIndex(num, &r)
}

// verifyHeader reads both copies of a segment's header and returns how many are damaged.
func (s *Store) verifyHeader(num uint32, r *Verified, v Verifier) (torn int, err error) {
	h, err := s.files.get(num)
	if err != nil {
		return 0, errs.Wrap(err, "verify", s.segmentPath(num))
	}
	defer s.files.put(h)
	disk.Uncache(h.file, 0, headerSize)
	b := make([]byte, headerSize)
	n, err := h.file.ReadAt(b, 0)
	r.Bytes += headerSize
	switch {
	case n == len(b) || errors.Is(err, io.EOF):
		err = nil
	default:
		err = &errs.Error{Op: "verify", Subject: s.segmentPath(num), Class: errs.IO, Err: err}
	}
	for _, at := range []int{0, headerCopy} {
		if got, derr := decodeSegmentHeader(b[at:max(at, n)]); derr != nil || got.number != num || got.store != s.id {
			torn++
		}
	}
	return torn, v.Pace(headerSize, err)
}

// verifyBlock reads a block with the rest of its record, to buf, which has room for two. whole: the header and the page
// checksums are good, too. What seems damaged is read twice: it may have been on its way from the disk.
func (s *Store) verifyBlock(p place, buf []byte, is func(Name, []byte) bool) (whole, damaged bool, err error) {
	if whole, damaged, err = s.verifyOnce(p, buf, is); damaged {
		whole, damaged, err = s.verifyOnce(p, buf, is)
	}
	return whole, damaged, err
}

func (s *Store) verifyOnce(p place, buf []byte, is func(Name, []byte) bool) (whole, damaged bool, err error) {
	h, err := s.files.get(p.at.segment)
	if errors.Is(err, fs.ErrNotExist) {
		return false, true, errs.E(errs.Corrupt, "verify block", short(p.name), "its segment is missing")
	} else if err != nil {
		return false, false, errs.Wrap(err, "verify block", short(p.name))
	}
	defer s.files.put(h)
	size := int(p.at.len.bytes())
	buf, spare := buf[:recordSize+p.at.len.body()], buf[recordSize+p.at.len.body():]
	off := int64(p.at.off)
	disk.Uncache(h.file, off, int64(len(buf)))
	n, err := h.file.ReadAt(buf, off)
	disk.Uncache(h.file, off, int64(len(buf))) // nobody asked for it
	if n < recordSize+size && err != nil && !errors.Is(err, io.EOF) {
		return false, true, &errs.Error{Op: "verify block", Subject: short(p.name), Class: errs.IO, Err: err}
	}
	body := buf[min(recordSize, n):n]
	data := body[:min(size, len(body))]
	good := len(data) == size && checksum(data) == p.at.crc
	if good && p.at.len.packed() {
		data, err = unpack(data, spare)
		good = err == nil
	}
	if !good || !is(p.name, data) {
		return false, true, errs.E(errs.Corrupt, "verify block", short(p.name), "the %d bytes on disk do not match the block's hash", size)
	}
	r, ok := decodeRecord(buf, s.id, p.at.segment, off)
	return ok && r.name == p.name && r.payload() == p.at.len && r.crc == p.at.crc && tableMatches(p.name, p.at.len, body), false, nil
}

// Check reads one block from the disk, as Verify does. It fails with class NotFound if it is not there,
// and with Corrupt or IO if it is damaged, and forgotten.
func (s *Store) Check(name Name, is func(Name, []byte) bool) error {
	bp := writeBuffers.Get().(*[]byte)
	defer writeBuffers.Put(bp)
	for {
		h := s.peek(name)
		switch {
		case h.err != nil:
			return errs.Wrap(h.err, "check block", short(name))
		case !h.at.exists():
			return errs.E(errs.NotFound, "check block", short(name), "not in the store")
		}
		_, damaged, err := s.verifyBlock(place{name, h.at}, (*bp)[:cap(*bp)], is)
		if !damaged || s.bad(name, h.at, err) {
			return err
		}
	}
}

// verifyIndex writes a sealed segment's index file again if it is damaged, or was lost in a crash. The newest segment
// gets its own when it is sealed.
func (s *Store) verifyIndex(num uint32, r *Verified) error {
	if id, n, _, _, ok := s.readIndex(num); ok && id == s.id && n == num {
		return nil
	}
	s.mu.RLock()
	u, sealed, large := s.usage.get(num), num < s.stats.Segments, s.index.db != nil
	s.mu.RUnlock()
	there, err := disk.Exists(s.fs, s.indexPath(num))
	// In a small store, the next Open writes a missing one.
	if err != nil || u.num == 0 || !sealed || u.keep || !there && !large {
		return err
	}
	places, err := s.living(num) // blocks that are forgotten need not be found again
	if err != nil || len(places) == 0 {
		return err
	}
	var recs []placed
	for _, p := range places {
		recs = append(recs, placed{p.name, p.at.off, p.at.len, p.at.crc})
	}
	if there {
		r.Damaged++
	}
	if err := s.writeIndex(num, int64(u.size), recs); err != nil {
		return errs.Wrap(err, "write index", s.indexPath(num))
	}
	if there {
		r.Mended++
	}
	return nil
}

// evacuate moves what lives in a segment to another one, and removes it.
func (s *Store) evacuate(ctx context.Context, num uint32) error {
	select {
	case s.cleaning <- struct{}{}:
		defer func() { <-s.cleaning }()
	case <-ctx.Done():
		return interrupted(ctx, s.dir)
	}
	u := newUnit()
	u.seal = num // nothing more may come into it
	s.mu.Lock()
	if err := s.usable(); err != nil {
		s.mu.Unlock()
		return err
	}
	s.submit(u)
	if _, err := s.vacate(ctx, num); err != nil {
		return err
	}
	s.mu.RLock()
	there, newest := s.usage.get(num).num != 0, num >= s.stats.Segments
	s.mu.RUnlock()
	if !there || newest { // an empty one at the end goes when there is another
		return nil
	}
	if err := s.beforeRemoval(); err != nil { // it may have been the newest one at the last checkpoint
		return err
	}
	_, err := s.removeSegment(num)
	return err
}

// noteFile is what SetNote writes, beside the segments.
const noteFile = "scrub.json"

// Note returns what SetNote was given last, by an earlier process too; nil: nothing that can be read.
func (s *Store) Note() []byte {
	b, err := pki.Load(s.fs, filepath.Join(s.dir, noteFile))
	if err != nil {
		return nil
	}
	return b
}

// SetNote keeps a few words of who has the blocks verified.
func (s *Store) SetNote(b []byte) error {
	return disk.Replace(s.fs, filepath.Join(s.dir, noteFile), b)
}
