package segment

import (
	"errors"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/blockrange"
)

const (
	// growth is how much disk space a segment takes at a time: most syncs then
	// find the file's size as it was, and a small disk is not filled by promises.
	growth = 4 << 20
	// maxQueued bounds the bytes waiting for the next commit; a put waits when
	// they are more. One put may exceed it.
	maxQueued = 16 << 20
	// writeSize is how much goes to the disk in one write.
	writeSize = 1 << 20
	// copyLimit is the size from which a payload gets a write of its own, which then costs less than copying it.
	copyLimit = 128 << 10
)

// Block is a name and its bytes.
type Block struct {
	Name Name
	Data []byte
}

// unit is what one put has to write.
type unit struct {
	recs []*pending
	lead chan struct{} // receives once if the unit's owner is to lead
	done chan struct{} // closed when err is final
	err  error
	size int64
	seal uint32 // nothing more is to come into this segment; 0: none
	next bool   // and the next one is to begin now
}

func newUnit() *unit { return &unit{lead: make(chan struct{}, 1), done: make(chan struct{})} }

// pending is a block on its way to the disk.
type pending struct {
	Block  // Data is the payload
	packed bool
	crc    uint32
	table  blockrange.Table // nil unless the record is paged
	hint   hint
	from   entry // where it lies already, if this is a copy that Clean makes
	at     entry
	err    error
}

func (p *pending) isCopy() bool { return p.from != entry{} }

func (p *pending) span() int64 { return recordSize + padded(int64(len(p.Data)+len(p.table))) }

// active is the segment being appended to.
type active struct {
	num     uint32
	file    disk.File
	size    int64 // all below is durable; the next record goes here
	alloc   int64 // the file's size: space taken
	recs    []placed
	damaged bool // no index file: the damage is to be seen at the next open too
	plain   bool // the file system cannot allocate
	paged   bool // its version allows paged records
}

var writeBuffers = sync.Pool{New: func() any { b := make([]byte, 0, writeSize+(MaxData|pagedBit).span()); return &b }}

// Put stores a block; when it returns nil the block is durable. data must not
// change until then. A block that is there already is read, and written again only
// if its copy is damaged. It fails with class NoSpace when the disk is full up to the reserve, IO when it
// fails, TooLarge, or Unavailable when the store is closed; the store goes on
// after all of them.
func (s *Store) Put(name Name, data []byte) error {
	return s.PutBatch([]Block{{name, data}})
}

// PutPacked is Put for a block that is to take less room on the disk, if it can.
func (s *Store) PutPacked(name Name, data []byte) error {
	packed := pack(data)
	if packed == nil {
		return s.Put(name, data)
	}
	return s.put([]Block{{name, packed}}, true)
}

// PutBatch is Put for several blocks, with one sync where possible. When it
// fails some of them may have been stored.
func (s *Store) PutBatch(blocks []Block) error {
	for _, b := range blocks {
		if len(b.Data) > MaxData {
			return errs.E(errs.TooLarge, "put block", short(b.Name), "%d bytes, limit %d", len(b.Data), MaxData)
		}
	}
	return s.put(blocks, false)
}

// put is PutBatch for payloads.
func (s *Store) put(blocks []Block, packed bool) (err error) {
	hints, damaged := s.prove(blocks)
	defer func() {
		if damaged && err != nil {
			s.Alter()
		}
	}()
	// A sweep may begin and end while we write: we are done when all blocks are
	// seen to be there, and claimed, in one step.
	for {
		missing, err := s.claimAll(blocks, hints)
		if len(missing) == 0 {
			return err
		}
		for _, r := range missing {
			r.packed, r.crc = packed, checksum(r.Data)
			s.addTable(r)
		}
		if err := s.store(missing); err != nil {
			return err
		}
	}
}

// prove reads those of the blocks that are there, for nobody may have done so for years: a damaged
// copy is forgotten, so that the block is written anew.
func (s *Store) prove(blocks []Block) (hints []hint, damaged bool) {
	hints = make([]hint, len(blocks))
	for i, b := range blocks {
		if hints[i] = s.peek(b.Name); hints[i].at.exists() {
			buf := packBuffers.Get().(*[]byte)
			_, err := s.Get(b.Name, *buf)
			damaged = damaged || errs.Has(err, errs.Corrupt) || errs.Has(err, errs.IO)
			packBuffers.Put(buf)
		}
	}
	return hints, damaged
}

// claimAll claims the blocks that are there and returns the others.
func (s *Store) claimAll(blocks []Block, hints []hint) (missing []*pending, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, b := range blocks {
		e, err := s.current(b.Name, hints[i])
		switch {
		case err != nil:
			return nil, errs.Wrap(err, "put block", short(b.Name))
		case e.exists():
			s.protect(b.Name)
		default:
			missing = append(missing, &pending{Block: b, hint: hints[i]})
		}
	}
	return missing, nil
}

// store writes blocks, or waits for those who are writing them.
func (s *Store) store(recs []*pending) error {
	u := newUnit()
	s.mu.Lock()
	for s.queued > maxQueued && !s.closed {
		s.changed.Wait()
	}
	for _, r := range recs {
		if e, err := s.current(r.Name, r.hint); err != nil {
			s.mu.Unlock()
			return errs.Wrap(err, "put block", short(r.Name))
		} else if !e.exists() {
			u.recs = append(u.recs, r)
		}
	}
	var others []*unit // that are writing what we were asked to
	mine := u.recs[:0]
	for _, r := range u.recs {
		switch w := s.inflight[r.Name]; w {
		case nil:
			s.inflight[r.Name] = u
			u.size += r.span()
			mine = append(mine, r)
		case u:
		default:
			others = append(others, w)
		}
	}
	u.recs = mine
	if len(mine) > 0 {
		s.submit(u)
	} else {
		s.mu.Unlock()
		close(u.done)
	}
	err := u.err
	for _, w := range others {
		<-w.done
		if err == nil {
			err = w.err
		}
	}
	return err
}

// Sync returns when every block whose put began before it is durable or has
// failed; puts are durable when they return, so few need it.
func (s *Store) Sync() error {
	u := newUnit()
	s.mu.Lock()
	if err := s.usable(); err != nil {
		s.mu.Unlock()
		return err
	}
	s.submit(u)
	return u.err
}

// submit queues u and returns when it is done. mu is held at the call and not
// at the return.
func (s *Store) submit(u *unit) {
	s.queue = append(s.queue, u)
	s.queued += u.size
	follow := s.leading
	s.leading = true
	s.mu.Unlock()
	if follow {
		select {
		case <-u.done:
			return
		case <-u.lead:
		}
	}
	s.lead()
}

// lead commits what is queued, which includes the caller's own unit, and hands
// the lead on.
func (s *Store) lead() {
	s.mu.Lock()
	batch := s.queue
	s.queue, s.queued = nil, 0
	s.changed.Broadcast()
	s.mu.Unlock()

	syncs := s.commit(batch)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.stats.Syncs += syncs
	s.stats.Segments, s.entered = s.last, s.usage.get(s.last).size
	for _, u := range batch {
		for _, r := range u.recs {
			if !r.isCopy() {
				delete(s.inflight, r.Name)
			}
			switch {
			case r.err != nil:
				u.err = r.err
			case !r.isCopy(): // inflight has kept it absent
				s.enter(r.Name, entry{}, r.at)
				s.protect(r.Name)
				s.stats.Puts++
			default:
				s.stats.Moved += r.span()
				if e, err := s.index.get(r.Name, r.hint); err != nil {
					u.err = err
				} else if e == r.from { // else it was forgotten meanwhile
					s.enter(r.Name, r.from, r.at)
				}
			}
		}
		s.unsaved += u.size
		close(u.done)
	}
	s.checkpointSoon()
	if len(s.queue) > 0 {
		s.queue[0].lead <- struct{}{}
		return
	}
	s.leading = false
	s.changed.Broadcast()
}

// commit writes the records of a batch and makes them durable, or sets their
// errors. The leader calls it.
func (s *Store) commit(batch []*unit) (syncs uint64) {
	var recs []*pending
	for _, u := range batch {
		recs = append(recs, u.recs...)
		if s.active != nil && s.active.num == u.seal {
			s.seal()
		}
		if u.next && s.active == nil && s.last == u.seal {
			u.err = s.create(0, s.copyReserve())
		}
	}
	for len(recs) > 0 {
		if s.active != nil && !s.fits(s.active.size, recs[0]) {
			s.seal()
		}
		if s.active == nil {
			if err := s.create(recs[0].span(), s.reserveFor(recs[0])); err != nil {
				for _, r := range recs {
					r.err = errs.Wrap(err, "put block", short(r.Name))
				}
				return syncs
			}
		}
		n, end := 0, s.active.size
		for n < len(recs) && s.fits(end, recs[n]) && recs[n].isCopy() == recs[0].isCopy() {
			end += recs[n].span()
			n++
		}
		run := recs[:n]
		recs = recs[n:]
		syncs++
		if err := s.write(s.active, run, end); err != nil {
			for _, r := range run {
				r.err = errs.Wrap(err, "put block", short(r.Name))
			}
		}
	}
	return syncs
}

// fits reports whether r may go to off of the active segment. A record of any size may be the first.
func (s *Store) fits(off int64, r *pending) bool {
	return (off+r.span() <= s.size || off == headerSize) && (r.table == nil || s.active.paged)
}

// reserveFor returns how much of the file system r must leave free. Copies may use
// most of the reserve: they make room.
func (s *Store) reserveFor(r *pending) int64 {
	if r.isCopy() {
		return s.copyReserve()
	}
	return s.reserve
}

func (s *Store) copyReserve() int64 { return max(s.reserve/4, lastReserve) }

// write appends run to a and syncs; end is where it will end. On failure the
// segment is as it was, or is closed.
func (s *Store) write(a *active, run []*pending, end int64) error {
	if err := s.grow(a, end, s.reserveFor(run[0])); err != nil {
		return err // nothing was written
	}
	bp := writeBuffers.Get().(*[]byte)
	defer writeBuffers.Put(bp)
	buf, off := (*bp)[:0], a.size
	var zeros [align]byte
	emit := func(b []byte) error {
		_, err := a.file.WriteAt(b, off)
		off += int64(len(b))
		return err
	}
	for i, r := range run {
		at := off + int64(len(buf))
		h := record{name: r.Name, length: uint32(len(r.Data)), crc: r.crc, durable: uint32(a.size)}
		if r.packed {
			h.flags = flagPacked
		} else if r.table != nil {
			h.flags = flagPaged
		}
		r.at = entry{segment: a.num, off: uint32(at), len: h.payload(), crc: r.crc}
		buf = appendRecord(buf, &h, s.id, a.num, at)
		if len(r.Data) < copyLimit {
			buf = append(buf, r.Data...)
		} else {
			for _, b := range [][]byte{buf, r.Data} {
				if err := emit(b); err != nil {
					return s.failed(a, err)
				}
			}
			buf = buf[:0]
		}
		buf = append(buf, r.table...)
		buf = append(buf, zeros[:r.span()-recordSize-r.at.len.body()]...)
		if len(buf) == 0 || len(buf) < writeSize && i < len(run)-1 {
			continue
		}
		if err := emit(buf); err != nil {
			return s.failed(a, err)
		}
		buf = buf[:0]
	}
	if err := disk.SyncData(a.file); err != nil {
		return s.failed(a, err)
	}
	a.size = end
	a.alloc = max(a.alloc, end)
	for _, r := range run {
		a.recs = append(a.recs, placed{r.Name, r.at.off, r.at.len, r.at.crc})
	}
	s.grown(a)
	return nil
}

// grown tells the others how long the active segment is.
func (s *Store) grown(a *active) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.usage.update(a.num, func(u *usage) { u.size = uint32(a.size) })
	s.head = head{a.num, a.recs}
}

// failed cleans up after a failed write or sync of a, and returns why.
func (s *Store) failed(a *active, why error) error {
	// What the page cache holds beyond the durable length may never reach the
	// disk: it must not be found again, not even by a restarted process.
	terr := disk.Truncate(a.file, a.size)
	if terr == nil {
		a.alloc = a.size
	}
	if full(why) && terr == nil {
		return noSpace(s.dir, why)
	}
	s.close(a)
	return errors.Join(&errs.Error{Op: "write", Subject: s.segmentPath(a.num), Class: errs.IO, Err: why}, terr)
}

// full reports whether err means that the disk is full.
func full(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

func noSpace(dir string, why error) error {
	return (&errs.Error{Op: "allocate disk space", Subject: dir, Class: errs.NoSpace, Err: why}).
		WithRemedy("free space on the file system of %s", dir)
}

// grow takes disk space for a up to end, and some more if there is enough. It
// leaves reserve.
func (s *Store) grow(a *active, end, reserve int64) error {
	if end <= a.alloc {
		return nil
	}
	free, err := s.room(end-a.alloc, reserve)
	if err != nil || a.plain {
		return err
	}
	to := min((end+growth-1)/growth*growth, max(s.size, end))
	if free < to-a.alloc {
		to = end
	}
	err = disk.Allocate(a.file, a.alloc, to)
	if full(err) && to > end {
		to = end
		err = disk.Allocate(a.file, a.alloc, to)
	}
	switch {
	case err == nil:
		a.alloc = to
		return nil
	case errs.Has(err, errs.NotSupported) || errors.Is(err, syscall.ENOSYS):
		a.plain = true
		return nil
	default:
		return s.failed(a, err) // part of the range may have been taken
	}
}

// room returns how much puts may write, or class NoSpace if n bytes would not leave
// reserve.
func (s *Store) room(n, reserve int64) (int64, error) {
	free, err := s.free()
	if err != nil {
		return 0, err
	}
	if free-reserve < n {
		return 0, noSpace(s.dir, errs.E(errs.NoSpace, "", "", "%d bytes free, %d are reserved", free, reserve))
	}
	return free - s.reserve, nil
}

// create begins the next segment, for a first record that takes n bytes. It leaves
// reserve.
func (s *Store) create(n, reserve int64) error {
	if _, err := s.room(headerSize+n, reserve); err != nil {
		return err
	}
	num := s.last + 1
	if num == 0 {
		return errs.E(errs.NoSpace, "create segment", s.dir, "no segment numbers left")
	}
	path := s.segmentPath(num)
	f, err := disk.Create(s.fs, path)
	if err != nil {
		return s.uncreated(path, nil, err)
	}
	version := uint32(versionPaged)
	if s.cfg.Unpaged {
		version = versionPacked
	}
	h := appendSegmentHeader(make([]byte, 0, headerSize), segmentHeader{store: s.id, version: version, number: num, prev: s.last, prevLen: s.lastLen})
	page := make([]byte, headerSize)
	copy(page, h)
	copy(page[headerCopy:], h)
	if _, err := f.WriteAt(page, 0); err != nil {
		return s.uncreated(path, f, err)
	}
	if err := disk.SyncData(f); err != nil {
		return s.uncreated(path, f, err)
	}
	if err := disk.SyncDir(s.fs, s.dir); err != nil {
		return s.uncreated(path, f, err)
	}
	s.active = &active{num: num, file: f, size: headerSize, alloc: headerSize, paged: version == versionPaged}
	s.last = num
	s.grown(s.active)
	s.files.pin(num, f)
	return nil
}

// uncreated takes a half-made segment back; if that fails too, the next one
// takes its number and Open passes it over.
func (s *Store) uncreated(path string, f disk.File, why error) error {
	class := errs.IO
	if full(why) {
		return errors.Join(noSpace(s.dir, why), s.undo(path, f))
	}
	return errors.Join(&errs.Error{Op: "create segment", Subject: path, Class: class, Err: why}, s.undo(path, f))
}

func (s *Store) undo(path string, f disk.File) error {
	if f == nil {
		return nil
	}
	return errors.Join(f.Close(), s.fs.Remove(path))
}

// seal ends the active segment.
func (s *Store) seal() {
	a := s.active
	s.finish(a)
	s.close(a)
}

// close takes a's place in the chain: whatever is beyond its durable length is
// not part of it.
func (s *Store) close(a *active) {
	s.lastLen = uint32(a.size)
	s.active = nil
	s.files.unpin(a.num)
}

// finish gives back the space a does not use and writes its index file. It is
// all convenience: failures are logged and cost a scan, or space.
func (s *Store) finish(a *active) {
	if a.alloc > a.size {
		if err := disk.Truncate(a.file, a.size); err != nil {
			s.log.Warn("segment not trimmed", "file", s.segmentPath(a.num), "err", err)
		} else {
			a.alloc = a.size
		}
	}
	if !a.damaged {
		if err := s.writeIndex(a.num, a.size, a.recs); err != nil {
			s.log.Warn("segment index not written", "file", s.indexPath(a.num), "err", err)
		}
	}
}

// writeIndex writes a segment's index file. It is not synced: a torn one is
// known by its checksum.
func (s *Store) writeIndex(num uint32, covered int64, recs []placed) error {
	path := s.indexPath(num)
	f, err := disk.Create(s.fs, path+".tmp")
	if err != nil {
		return err
	}
	_, err = f.WriteAt(encodeIndex(s.id, num, covered, recs), 0)
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, s.fs.Remove(path+".tmp"))
	}
	return s.fs.Rename(path+".tmp", path)
}
