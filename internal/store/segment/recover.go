package segment

import (
	"cmp"
	"crypto/rand"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// found is a segment file as Open finds it.
type found struct {
	num    uint32
	file   disk.File
	size   int64
	header segmentHeader
	err    error // why there is no header
}

func (f *found) close() {
	if f.file != nil {
		f.file.Close() // what was written to it is synced
		f.file = nil
	}
}

// list returns the numbers of all segments in ascending order, and clears away what is half written.
func (s *Store) list() ([]uint32, error) {
	var segs, indexes []uint32
	var litter []string
	err := disk.EachName(s.fs, s.dir, func(name string) {
		switch num, ext := parseName(name); {
		case strings.HasSuffix(name, ".tmp"):
			litter = append(litter, filepath.Join(s.dir, name))
		case ext == "seg":
			segs = append(segs, num)
		case ext == "idx":
			indexes = append(indexes, num)
		}
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(segs)
	s.listed = len(segs)
	for _, num := range indexes { // a segment was removed, and then the power failed
		if _, there := slices.BinarySearch(segs, num); !there {
			litter = append(litter, s.indexPath(num))
		}
	}
	slices.Sort(litter)
	for _, path := range litter {
		if err := s.fs.Remove(path); err != nil {
			return nil, err
		}
	}
	return segs, nil
}

// parseName returns the number and the extension of a segment's file, or nothing for another file.
func parseName(name string) (uint32, string) {
	base, ext, _ := strings.Cut(name, ".")
	num, err := strconv.ParseUint(base, 16, 32)
	if err != nil || num == 0 || len(base) != 16 {
		return 0, ""
	}
	return uint32(num), ext
}

// open opens a segment's file and reads its header.
func (s *Store) open(num uint32, write bool) (*found, error) {
	f, path := &found{num: num}, s.segmentPath(num)
	var err error
	if write {
		f.file, err = disk.OpenReadWrite(s.fs, path)
	} else {
		f.file, err = s.fs.Open(path)
	}
	if err != nil {
		return nil, errs.Wrap(err, "read", path)
	}
	if err := f.readHeader(); err != nil {
		f.close()
		return nil, errs.Wrap(err, "read", path)
	}
	if f.err == nil && s.id != (storeID{}) && f.header.store != s.id {
		f.err = errs.E(errs.Corrupt, "read segment header", "", "it belongs to another store")
	}
	return f, nil
}

func (f *found) readHeader() (err error) {
	if f.size, err = disk.Size(f.file); err != nil {
		return err
	}
	f.size = min(f.size, maxSegment)
	b := make([]byte, headerBytes)
	for _, at := range []int64{0, headerCopy} {
		if n, err := f.file.ReadAt(b, at); n < len(b) {
			f.err = errs.E(errs.Corrupt, "read segment header", "", "%w", err)
			continue
		}
		if f.header, f.err = decodeSegmentHeader(b); f.err == nil {
			if f.header.number == f.num {
				return nil
			}
			f.err = errs.E(errs.Corrupt, "read segment header", "", "it is segment %d", f.header.number)
		} else if errs.Has(f.err, errs.NotSupported) {
			return f.err
		}
	}
	return nil
}

// identify learns the store's ID from the first good header or index file; a new store gets one. It returns the
// segments that remain.
func (s *Store) identify(nums []uint32) ([]uint32, error) {
	if s.identified { // a running store keeps its ID, which others are reading
		return nums, nil
	}
	s.id = storeID{}
	var f *found
	for _, num := range nums {
		var err error
		if f, err = s.open(num, false); err != nil {
			return nil, err
		}
		if f.close(); f.err == nil {
			s.id = f.header.store
			return nums, nil
		}
	}
	for _, num := range nums {
		if id, n, _, _, ok := s.readIndex(num); ok && n == num {
			s.id = id
			return nums, nil
		}
	}
	switch {
	case len(nums) == 1 && nums[0] == 1: // a crash while the very first was made
		blank, err := s.blank(f)
		if err != nil {
			return nil, err
		}
		if !blank {
			return nil, errs.E(errs.Corrupt, "read", s.segmentPath(1), "no header or index identifies the store")
		}
		if err := s.fs.Remove(s.segmentPath(1)); err != nil {
			return nil, err
		}
	case len(nums) > 0:
		return nil, errs.E(errs.Corrupt, "read", s.dir, "none of %d segments identifies the store", len(nums))
	}
	rand.Read(s.id[:])
	return nil, nil
}

// trim removes the last segments if a crash has left them half made, and returns the others.
func (s *Store) trim(nums []uint32) ([]uint32, error) {
	for ; len(nums) > 0; nums = nums[:len(nums)-1] {
		f, err := s.open(nums[len(nums)-1], false)
		if err != nil {
			return nil, err
		}
		made := f.err == nil
		if !made {
			sc := s.scan(f, headerSize, f.size, true)
			made = len(sc.recs) > 0 || sc.unreadable
		}
		if f.close(); made {
			break
		}
		if err := s.fs.Remove(s.segmentPath(f.num)); err != nil {
			return nil, err
		}
	}
	return nums, nil
}

// blank reports whether f holds nothing after its header.
func (s *Store) blank(f *found) (bool, error) {
	file, err := s.fs.Open(s.segmentPath(f.num))
	if err != nil {
		return false, err
	}
	defer file.Close()
	w := window{file: file}
	for off := int64(headerSize); off < f.size; off += align {
		if !allZero(w.at(off, min(align, f.size-off))) {
			return false, nil
		}
	}
	return !w.failed, nil
}

// readSealed passes the records of segments to take, in order. end is the segment that follows them.
func (s *Store) readSealed(nums []uint32, end *found, take func(uint32, []placed) error) error {
	if len(nums) == 0 {
		return nil
	}
	f, err := s.open(nums[0], false)
	for i := 1; err == nil && f != end; i++ {
		next := end
		if i < len(nums) {
			next, err = s.open(nums[i], false)
		}
		if err == nil {
			err = cmp.Or(take(f.num, s.recoverSealed(f, next)), s.interruption())
		}
		f.close()
		f = next
	}
	if f != nil && f != end {
		f.close()
	}
	return err
}

// register records a segment's length, and whether the disk has failed to give some of it.
func (s *Store) register(num uint32, size int64, keep bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.usage.update(num, func(u *usage) { u.size, u.keep, u.suspect = uint32(size), keep, false })
}

// recoverSealed returns the records of a segment that is not the last.
func (s *Store) recoverSealed(f, next *found) []placed {
	if f.err != nil {
		s.note(f.num, 0, f.err)
	}
	limit, exact := f.size, false
	if next.err == nil && next.header.prev == f.num {
		limit, exact = int64(next.header.prevLen), true
	}
	recs, covered, short := s.indexed(f.num, min(limit, f.size))
	whole := f.err == nil && !short
	keep := f.err != nil
	if short && !exact {
		s.note(f.num, f.size, errs.E(errs.Corrupt, "read segment", s.segmentPath(f.num), "the segment is truncated"))
	}
	if covered < limit {
		sc := s.scan(f, covered, min(limit, f.size), false)
		recs = append(recs, sc.recs...)
		keep = keep || sc.unreadable
		end := sc.end
		if exact && f.size < limit { // cut short
			sc.gaps = append(sc.gaps, gap{from: f.size, to: limit})
		} else if end < limit && (exact || !sc.zeros) {
			sc.gaps = append(sc.gaps, gap{from: end, to: limit})
		}
		for _, g := range sc.gaps {
			whole = false
			s.note(f.num, g.from, errs.E(errs.Corrupt, "read segment", s.segmentPath(f.num), "no records from byte %d to %d", g.from, g.to))
		}
		if whole {
			if err := s.writeIndex(f.num, limit, recs); err != nil {
				s.log.Warn("segment index not written", "file", s.indexPath(f.num), "err", err)
			}
		}
	}
	s.register(f.num, min(limit, f.size), keep)
	return recs
}

// recoverTail reads the last segment, cuts off what a crash has torn, makes the
// rest durable, and takes it as the active one. A segment in which something
// could not be read is left as it is, and closed.
func (s *Store) recoverTail(f *found, take func(uint32, []placed) error) error {
	if f.err != nil {
		s.note(f.num, 0, f.err)
	}
	recs, covered, short := s.indexed(f.num, f.size)
	sc := s.scan(f, covered, f.size, true)
	recs = append(recs, sc.recs...)
	a := &active{num: f.num, file: f.file, size: sc.end, alloc: f.size, recs: recs, damaged: f.err != nil || sc.unreadable}
	a.paged = f.header.version >= versionPaged
	s.last = f.num
	for _, r := range sc.badTables {
		if r.off >= sc.durable && !sc.unreadable { // otherwise it is damage, which a read or the scrub mends
			if err := rewriteTable(f.file, r.name, r.in(f.num)); err != nil {
				return errs.Wrap(err, "complete", s.segmentPath(f.num))
			}
		}
	}
	for _, g := range sc.gaps {
		if g.from < int64(sc.durable) || sc.unreadable {
			a.damaged = true
			s.note(f.num, g.from, errs.E(errs.Corrupt, "read segment", s.segmentPath(f.num), "no records from byte %d to %d", g.from, g.to))
			continue
		}
		// Nobody was told that this was written. Say so for later readers.
		pad := record{flags: flagPad, length: uint32(g.to - g.from - recordSize), durable: sc.durable}
		if _, err := f.file.WriteAt(appendRecord(nil, &pad, s.id, f.num, g.from), g.from); err != nil {
			return errs.Wrap(err, "pad", s.segmentPath(f.num))
		}
	}
	if sc.unreadable {
		if sc.end < f.size {
			s.note(f.num, sc.end, &errs.Error{Op: "read segment", Subject: s.segmentPath(f.num), Class: errs.IO, Err: sc.err})
		}
		a.size = f.size // what cannot be read may hold records
	} else if f.size > sc.end {
		if err := disk.Truncate(f.file, sc.end); err != nil {
			return errs.Wrap(err, "cut", s.segmentPath(f.num))
		}
		a.alloc = sc.end
	}
	// Read does not mean durable: the machine may have kept running.
	if err := disk.SyncData(f.file); err != nil {
		return errs.Wrap(err, "sync", s.segmentPath(f.num))
	}
	s.register(f.num, a.size, f.err != nil || sc.unreadable)
	if err := take(f.num, recs); err != nil {
		return err
	}
	s.grown(a)
	s.files.remove(f.num) // a running store may have it open
	s.files.pin(f.num, f.file)
	f.file = nil
	s.active = a
	if short {
		s.note(f.num, f.size, errs.E(errs.Corrupt, "read segment", s.segmentPath(f.num), "the segment is truncated"))
		a.damaged = true
	}
	if f.err != nil || sc.unreadable || short || f.header.version < versionPacked {
		s.close(a)
	}
	return nil
}

// indexed returns the records below covered, from the index file if it is good.
// short says that it knew more of the segment than size, which is all there is.
func (s *Store) indexed(num uint32, size int64) (recs []placed, covered int64, short bool) {
	id, n, covered, recs, ok := s.readIndex(num)
	if !ok || id != s.id || n != num || covered < headerSize || covered%align != 0 {
		return nil, headerSize, false
	}
	if covered > size {
		return nil, headerSize, true
	}
	return recs, covered, false
}

func (s *Store) readIndex(num uint32) (id storeID, n uint32, covered int64, recs []placed, ok bool) {
	f, err := s.fs.Open(s.indexPath(num))
	if err != nil {
		return
	}
	defer f.Close()
	size, err := disk.Size(f)
	if err != nil || size > indexHeader+(maxSegment/recordSize)*indexEntry+4 {
		return
	}
	b := make([]byte, size)
	if got, _ := f.ReadAt(b, 0); got < len(b) {
		return
	}
	return decodeIndex(b)
}
