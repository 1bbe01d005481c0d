package segment

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/blockrange"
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

	IndexDir   string // of the index's database, whose parent must exist; "index" in Dir
	IndexCache int64  // bytes of memory for the database; 32 MiB

	// Unpaged makes the store write records without page checksums, so that tests can read such stored data.
	Unpaged bool
	// Matches reports whether data is the block of that name. Clean gives page checksums only to the copies that match.
	Matches func(name Name, data []byte) bool

	// Tests replace the constants of these names.
	checkpointBytes   int64
	checkpointEntries int
}

// Store is an open block store. Its methods may be called concurrently.
type Store struct {
	cfg        Config
	dir        string
	size       int64
	reserve    int64
	fs         disk.FS
	log        *slog.Logger
	lock       io.Closer
	id         storeID
	identified bool // a load has ended, so id is final
	files      *files
	tables     blockrange.Tables // of blocks whose records have no valid page checksums

	// The leader's: only the put that leads, or Open, or Close when nobody
	// leads, touches them.
	active  *active
	last    uint32 // number of the newest segment; 0: none yet
	listed  int    // segments that the last listing found
	lastLen uint32 // its final length, once it is not active

	cleaning   chan struct{}  // holds one while Clean runs
	closing    chan struct{}  // closed with the store
	altering   sync.Mutex     // orders Alter and Acknowledge
	background sync.WaitGroup // loading and checkpoints

	saving    chan struct{} // holds one while a checkpoint is made, and guards the following
	committed checkpointID  // of the database; zero: it is not valid
	stamped   checkpointID  // what the stamp is known to hold

	mu       sync.RWMutex
	index    index
	usage    usageTable
	head     head
	entered  uint32         // the length of segment stats.Segments up to which the index has its records
	inflight map[Name]*unit // being put
	queue    []*unit        // for the next leader
	queued   int64          // bytes in queue
	leading  bool
	closed   bool
	sweep    *Sweep    // under way
	changed  sync.Cond // on mu: queue taken, or leading ended
	damage   []Damage
	stats    Stats

	unsaved   int64 // bytes written since a checkpoint was last tried
	postponed int   // changes of the index that a checkpoint has failed to save
	scheduled bool  // a checkpoint runs in the background

	loading       string // see Status
	failure       error
	altered       bool
	statusChanged chan struct{}
}

// head lists the records of the segment that was written last, which has no index file yet.
type head struct {
	num  uint32
	recs []placed // only appended to
}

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
	defaultCache   = 32 << 20 // bytes for the index's database, if Config does not say: the upper levels of 100 TB fit
)

// Open opens the store in cfg.Dir, or makes one. It fails with class Busy when
// another process has it open, Corrupt when nothing in the directory tells which
// store it is, NotSupported when a later program has written it, and IO or
// NoSpace when the disk fails; damage in it is no failure.
func Open(cfg Config) (*Store, error) {
	s, err := Start(cfg)
	if err != nil {
		return nil, err
	}
	if err := s.Await(context.Background()); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Start is Open, but returns as soon as it has locked the directory. Until the store has loaded, which takes long if
// it must build its index, it has no blocks and its calls fail with class Unavailable. See Await.
func Start(cfg Config) (*Store, error) {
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
	cfg.IndexDir, cfg.IndexCache = cmp.Or(cfg.IndexDir, filepath.Join(cfg.Dir, "index")), cmp.Or(cfg.IndexCache, defaultCache)
	cfg.checkpointBytes, cfg.checkpointEntries = cmp.Or(cfg.checkpointBytes, checkpointBytes), cmp.Or(cfg.checkpointEntries, checkpointEntries)
	s := &Store{
		cfg:           cfg,
		dir:           cfg.Dir,
		size:          cfg.SegmentSize,
		reserve:       max(cfg.Reserve, 0),
		fs:            cfg.FS,
		log:           cfg.Log,
		index:         index{recent: map[Name]entry{}, generation: 1},
		inflight:      map[Name]*unit{},
		cleaning:      make(chan struct{}, 1),
		closing:       make(chan struct{}),
		saving:        make(chan struct{}, 1),
		statusChanged: make(chan struct{}),
	}
	s.changed.L = &s.mu
	s.files = newFiles(cfg.MaxOpen, func(n uint32) (disk.File, error) { return s.fs.Open(s.segmentPath(n)) })
	if err := s.lockDir(); err != nil {
		return nil, errs.Wrap(err, "open block store", cfg.Dir)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.startLoading(false)
	return s, nil
}

func (s *Store) lockDir() (err error) {
	if err := s.fs.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	if err := disk.SyncDir(s.fs, filepath.Dir(s.dir)); err != nil {
		return err
	}
	unaltered, _ := disk.Exists(s.fs, filepath.Join(s.dir, unalteredFile))
	s.altered = !unaltered
	s.lock, err = disk.Lock(s.fs, filepath.Join(s.dir, "lock"))
	return err
}

// Dir returns the store's directory.
func (s *Store) Dir() string { return s.dir }

func (s *Store) segmentPath(n uint32) string {
	return filepath.Join(s.dir, fmt.Sprintf("%016x.seg", n))
}

func (s *Store) indexPath(n uint32) string {
	return filepath.Join(s.dir, fmt.Sprintf("%016x.idx", n))
}

// Close waits for the puts under way, ends a Clean or a build, saves the index, and releases the directory. Later calls
// fail with class Unavailable.
func (s *Store) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	close(s.closing)
	for s.leading {
		s.changed.Wait()
	}
	s.mu.Unlock()
	s.background.Wait()
	s.cleaning <- struct{}{} // it sees that the store is closed
	defer func() { <-s.cleaning }()
	s.saving <- struct{}{}
	defer func() { <-s.saving }()
	if a := s.active; a != nil && s.failure == nil {
		s.finish(a)
		s.active = nil
	}
	if (s.index.db != nil || s.due()) && s.failure == nil {
		if err := s.checkpoint(); err != nil {
			s.log.Warn("block index not saved", "dir", s.dir, "err", err)
		}
	}
	s.setDB(nil)
	s.files.close()
	return errs.Wrap(s.lock.Close(), "close block store", s.dir)
}

// Has reports whether the block is known to be in the store, durable. Its bytes have not been looked at.
func (s *Store) Has(name Name) bool { return s.peek(name).at.exists() }

// Lookup is Has, but fails with class Unavailable if the index cannot answer.
func (s *Store) Lookup(name Name) (bool, error) {
	h := s.peek(name)
	return h.at.exists(), h.err
}

// Names returns the first limit names that are not less than from, in ascending order.
func (s *Store) Names(from Name, limit int) ([]Name, error) {
	places, err := s.entries(from, limit)
	return namesOf(places), err
}

func namesOf(places []place) []Name {
	names := make([]Name, len(places))
	for i, p := range places {
		names[i] = p.name
	}
	return names
}

// Kinds returns the kinds of shards that the store may have. The caller must not change the slice.
func (s *Store) Kinds() []erasure.Kind {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.kinds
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
		h := s.peek(name)
		switch {
		case h.err != nil:
			return nil, errs.Wrap(h.err, "get block", short(name))
		case !h.at.exists():
			return nil, errs.E(errs.NotFound, "get block", short(name), "not in the store")
		}
		data, damaged, err := s.readBlock(name, h.at, buf, verify)
		if !damaged || s.bad(name, h.at, err) {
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
		return nil, true, errs.E(errs.Corrupt, "get block", short(name), "the segment ends at byte %d of %d", n, size)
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
	if e := s.peek(name).at; e.exists() {
		s.bad(name, e, errs.E(errs.Corrupt, "forget block", short(name), "the data does not match the block's hash"))
	}
}

// bad notes that the copy of name at e is damaged, and forgets it. It returns
// false if the block is not known to be there any more: another copy counts now, or none.
func (s *Store) bad(name Name, e entry, err error) bool {
	if !s.giveUp(name, e, errs.Has(err, errs.IO)) {
		return false
	}
	s.note(e.segment, int64(e.off), err)
	return true
}

// giveUp forgets a block until the next Open, if it still lies at e. With keep, its segment is not cleaned.
func (s *Store) giveUp(name Name, e entry, keep bool) bool {
	h := s.peek(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	if now, _ := s.current(name, h); now != e {
		return false
	}
	s.enter(name, e, entry{})
	s.usage.update(e.segment, func(u *usage) { u.suspect, u.keep = true, u.keep || keep })
	return true
}

// note adds to the list of damage.
func (s *Store) note(segment uint32, off int64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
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
	st.Blocks, st.Bytes = s.index.blocks, s.index.bytes
	st.Files, st.Disk, st.Live = s.usage.count, s.usage.size, s.usage.live
	return st
}

// Size returns the length of a block's payload on the disk, or 0 if the store lacks it.
func (s *Store) Size(name Name) uint32 { return s.peek(name).at.len.bytes() }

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
