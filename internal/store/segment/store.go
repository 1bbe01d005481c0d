package segment

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/erasure"
)

// Config says where and how a store keeps its blocks. Zero fields take the
// defaults.
type Config struct {
	Dir         string
	SegmentSize int64   // bytes of a full segment; 64 MiB: an index of its own pays, and a lost one costs little to read
	Reserve     int64   // bytes of the file system left to others, so that the node's metadata can go on; 32 MiB; negative: none. Clean may use three quarters of it
	MaxOpen     int     // sealed segment files open at once; 64: the process may be limited to 256
	FS          disk.FS // the operating system's
	Log         *slog.Logger
}

// Store is an open block store. Its methods may be called concurrently.
type Store struct {
	dir     string
	size    int64
	reserve int64
	fs      disk.FS
	log     *slog.Logger
	lock    io.Closer
	id      storeID
	files   *files

	// The leader's: only the put that leads, or Open, or Close when nobody
	// leads, touches them.
	active  *active
	last    uint32 // number of the newest segment; 0: none yet
	lastLen uint32 // its final length, once it is not active

	cleaning chan struct{} // holds one while Clean runs

	mu       sync.RWMutex
	index    map[Name]entry
	usage    map[uint32]*usage // of each segment
	kinds    []erasure.Kind    // of the shards that were ever in the index
	inflight map[Name]*unit    // being put
	queue    []*unit           // for the next leader
	queued   int64             // bytes in queue
	leading  bool
	closed   bool
	sweep    *Sweep    // under way
	changed  sync.Cond // on mu: queue taken, or leading ended
	damage   []Damage
	stats    Stats
}

// entry is where a block lies.
type entry struct {
	segment uint32
	off     uint32 // of the record's header
	len     payload
	crc     uint32 // of the payload
}

// span is the bytes that the block takes in its segment.
func (e entry) span() int64 { return recordSize + padded(int64(e.len.bytes())) }

// Damage is a place on disk whose bytes are not what was written.
type Damage struct {
	File string
	Off  int64
	Err  error // class Corrupt, or IO if the disk did not give the bytes
}

// maxDamage bounds the list that Damage returns; Stats counts on.
const maxDamage = 1000

// Stats counts since Open, except the first six, which are totals.
type Stats struct {
	Blocks   int
	Bytes    int64  // of payloads of all blocks
	Disk     int64  // bytes of all segments
	Live     int64  // bytes of them that blocks take; Clean can give most of the others back
	Files    int    // segments
	Segments uint32 // number of the newest segment
	Moved    int64  // bytes that Clean has copied
	Puts     uint64 // blocks written
	Syncs    uint64 // of segments, for puts
	Damaged  uint64 // places found damaged

	Recovery time.Duration // that Open took to find what is stored
}

const (
	defaultSegment = 64 << 20 // bytes of a full segment, if Config does not say
	defaultReserve = 32 << 20 // bytes of the file system that are left to others, if Config does not say
	defaultOpen    = 64       // segments open for reading at a time, if Config does not say
)

// Open opens the store in cfg.Dir, or makes one. It fails with class Busy when
// another process has it open, Corrupt when nothing in the directory tells which
// store it is, NotSupported when a later program has written it, and IO or
// NoSpace when the disk fails; damage in it is no failure.
func Open(cfg Config) (*Store, error) {
	if cfg.SegmentSize == 0 {
		cfg.SegmentSize = defaultSegment
	}
	if cfg.SegmentSize < minSegment || cfg.SegmentSize > maxSegment {
		return nil, errs.E(errs.Invalid, "open block store", cfg.Dir, "segment size %d, want %d to %d", cfg.SegmentSize, minSegment, maxSegment)
	}
	if cfg.Reserve == 0 {
		cfg.Reserve = defaultReserve
	}
	if cfg.MaxOpen <= 0 {
		cfg.MaxOpen = defaultOpen
	}
	if cfg.FS == nil {
		cfg.FS = disk.Real
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	s := &Store{
		dir:      cfg.Dir,
		size:     cfg.SegmentSize,
		reserve:  max(cfg.Reserve, 0),
		fs:       cfg.FS,
		log:      cfg.Log,
		index:    map[Name]entry{},
		usage:    map[uint32]*usage{},
		inflight: map[Name]*unit{},
		cleaning: make(chan struct{}, 1),
	}
	s.changed.L = &s.mu
	s.files = newFiles(cfg.MaxOpen, func(n uint32) (disk.File, error) { return s.fs.Open(s.segmentPath(n)) })
	began := time.Now()
	if err := s.recover(); err != nil {
		s.files.close()
		if s.lock != nil {
			err = errors.Join(err, s.lock.Close())
		}
		return nil, errs.Wrap(err, "open block store", cfg.Dir)
	}
	s.stats.Recovery = time.Since(began)
	return s, nil
}

func (s *Store) segmentPath(n uint32) string {
	return filepath.Join(s.dir, fmt.Sprintf("%016x.seg", n))
}

func (s *Store) indexPath(n uint32) string {
	return filepath.Join(s.dir, fmt.Sprintf("%016x.idx", n))
}

// Close waits for the puts under way, ends a Clean, writes the index of the active segment,
// and lets the directory go. Puts after it fail with class Unavailable, and so
// do gets.
func (s *Store) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	for s.leading {
		s.changed.Wait()
	}
	s.mu.Unlock()
	s.cleaning <- struct{}{} // it sees that the store is closed
	defer func() { <-s.cleaning }()
	if a := s.active; a != nil {
		s.finish(a)
		s.active = nil
	}
	s.files.close()
	return errs.Wrap(s.lock.Close(), "close block store", s.dir)
}

// Has reports whether the block is in the store, durable. Its bytes have not
// been looked at.
func (s *Store) Has(name Name) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	_, ok := s.index[name]
	return ok
}

// Lookup is Has for a caller that must tell an absent block from one of which the store knows nothing now.
func (s *Store) Lookup(name Name) (bool, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return false, errs.E(errs.Unavailable, "look up block", s.dir, "the store is closed")
	}
	_, ok := s.index[name]
	return ok, nil
}

// Names returns the first limit names that are not less than from, in ascending order.
func (s *Store) Names(from Name, limit int) ([]Name, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return nil, errs.E(errs.Unavailable, "list blocks", s.dir, "the store is closed")
	}
	var names []Name
	for name := range s.index {
		if Compare(name, from) >= 0 {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, Compare)
	return names[:min(limit, len(names))], nil
}

// Kinds returns the kinds of shards that the store may have. The caller must not change the slice.
func (s *Store) Kinds() []erasure.Kind {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.kinds
}

// Get returns the block's bytes, in buf if they fit into its capacity, else in a
// new slice; the caller owns them. They are as they were put: the checksum was
// verified. It fails with class NotFound, with Corrupt or IO when the copy is
// damaged (the store has forgotten the block then: a put will write it anew), or
// with that of the failure to open the file.
func (s *Store) Get(name Name, buf []byte) ([]byte, error) { return s.read(name, buf, true) }

// GetUnverified is Get without the checksum, for a caller that can tell by the name whether
// these are the block's bytes, and calls Get if they are not.
func (s *Store) GetUnverified(name Name, buf []byte) ([]byte, error) {
	return s.read(name, buf, false)
}

func (s *Store) read(name Name, buf []byte, verify bool) ([]byte, error) {
	for {
		s.mu.RLock()
		e, ok := s.index[name]
		closed := s.closed
		s.mu.RUnlock()
		switch {
		case closed:
			return nil, errs.E(errs.Unavailable, "get block", s.dir, "the store is closed")
		case !ok:
			return nil, errs.E(errs.NotFound, "get block", short(name), "not in the store")
		}
		data, damaged, err := s.readBlock(name, e, buf, verify)
		if !damaged || s.bad(name, e, err) {
			return data, err
		}
		// The block lies elsewhere by now.
	}
}

// readBlock returns the bytes of the block at e. damaged says that they are not there.
func (s *Store) readBlock(name Name, e entry, buf []byte, verify bool) (data []byte, damaged bool, err error) {
	if !e.len.packed() {
		return s.readAt(name, e, buf, verify)
	}
	tmp := packBuffers.Get().(*[]byte)
	defer packBuffers.Put(tmp)
	if data, damaged, err = s.readAt(name, e, *tmp, verify); err != nil {
		return nil, damaged, err
	}
	if data, err = unpack(data, buf); err != nil {
		return nil, true, errs.E(errs.Corrupt, "get block", short(name), "%w", err)
	}
	return data, false, nil
}

// readAt returns the payload of the block at e. damaged says that it is not there.
func (s *Store) readAt(name Name, e entry, buf []byte, verify bool) (data []byte, damaged bool, err error) {
	h, err := s.files.get(e.segment)
	if errors.Is(err, syscall.ENOENT) {
		return nil, true, errs.E(errs.Corrupt, "get block", short(name), "its segment is missing")
	} else if err != nil {
		return nil, false, errs.Wrap(err, "get block", short(name))
	}
	size := int(e.len.bytes())
	if cap(buf) < size {
		buf = make([]byte, size)
	}
	buf = buf[:size]
	n, err := h.file.ReadAt(buf, int64(e.off)+recordSize)
	s.files.put(h)
	switch {
	case n < len(buf) && (errors.Is(err, io.EOF) || err == nil):
		return nil, true, errs.E(errs.Corrupt, "get block", short(name), "the segment ends at byte %d of %d", n, e.len)
	case n < len(buf):
		return nil, true, &errs.Error{Op: "get block", Subject: short(name), Class: errs.IO, Err: err}
	}
	if !verify {
		return buf, false, nil
	}
	if got := checksum(buf); got != e.crc {
		return nil, true, errs.E(errs.Corrupt, "get block", short(name), "checksum %08x, want %08x", got, e.crc)
	}
	return buf, false, nil
}

// Forget makes the store hold the block no more, so that a put writes it anew:
// for a caller that knows better than the checksum. Until then the old copy may
// come back when the store is opened again.
func (s *Store) Forget(name Name) {
	s.mu.RLock()
	e, ok := s.index[name]
	s.mu.RUnlock()
	if ok {
		s.bad(name, e, errs.E(errs.Corrupt, "forget block", short(name), "the data does not match the block's hash"))
	}
}

// resize records the length of a segment, which may be new. mu is held, or nobody else has s yet.
func (s *Store) resize(segment uint32, size int64) *usage {
	u := s.usage[segment]
	if u == nil {
		u = &usage{}
		s.usage[segment] = u
	}
	s.stats.Disk += size - u.size
	u.size = size
	return u
}

// enter makes the index say that the block lies at e. mu is held, or nobody else
// has s yet.
func (s *Store) enter(name Name, e entry) {
	if old, ok := s.index[name]; ok {
		s.remove(name, old)
	}
	s.index[name] = e
	if k := erasure.KindOf(name); k.Form != 0 && !slices.Contains(s.kinds, k) {
		s.kinds = append(slices.Clip(s.kinds), k)
	}
	s.usage[e.segment].live += e.span()
	s.stats.Live += e.span()
	s.stats.Bytes += int64(e.len.bytes())
}

// remove takes the block, which lies at e, out of the index. mu is held, or
// nobody else has s yet.
func (s *Store) remove(name Name, e entry) {
	delete(s.index, name)
	s.usage[e.segment].live -= e.span()
	s.stats.Live -= e.span()
	s.stats.Bytes -= int64(e.len.bytes())
}

// bad notes that the copy of name at e is damaged, and forgets it. It returns
// false if the block is not there any more: another copy counts now, or none.
func (s *Store) bad(name Name, e entry, err error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.index[name] != e {
		return false
	}
	s.remove(name, e)
	if errs.Has(err, errs.IO) {
		s.usage[e.segment].keep = true
	}
	s.note(e.segment, int64(e.off), err)
	return true
}

// note adds to the list of damage. mu is held, or nobody else has s yet.
func (s *Store) note(segment uint32, off int64, err error) {
	s.stats.Damaged++
	d := Damage{File: s.segmentPath(segment), Off: off, Err: err}
	if len(s.damage) < maxDamage {
		s.damage = append(s.damage, d)
	}
	s.log.Error("block store damaged", "file", d.File, "offset", d.Off, "err", err)
}

// Damage returns the places found damaged since Open, at most 1000.
func (s *Store) Damage() []Damage {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return append([]Damage(nil), s.damage...)
}

// Stats returns the counts. It takes constant time, because writes ask for it.
func (s *Store) Stats() Stats {
	s.mu.RLock()
	defer s.mu.RUnlock()
	st := s.stats
	st.Blocks, st.Files = len(s.index), len(s.usage)
	return st
}

// Size returns the length of a block's payload on the disk, or 0 if the store lacks it.
func (s *Store) Size(name Name) uint32 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return uint32(s.index[name].len.bytes())
}

// Free returns the bytes that may still be put before the reserve is touched.
func (s *Store) Free() (int64, error) {
	n, err := s.free()
	if err != nil {
		return 0, errs.Wrap(err, "free space", s.dir)
	}
	return max(n-s.reserve, 0), nil
}

// free returns the bytes that the file system still has for us.
func (s *Store) free() (int64, error) {
	u, err := s.fs.GetDiskUsage(s.dir)
	return int64(min(u.AvailBytes, 1<<62)), err
}

// short is enough of a name for a message.
func short(n Name) string { return fmt.Sprintf("%x", n[:8]) }
