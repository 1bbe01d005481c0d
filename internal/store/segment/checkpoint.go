package segment

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/indexdb"
)

const (
	// checkpointBytes is how many bytes of segments make a checkpoint due. It bounds the files that Open reads. A smaller
	// store has no database.
	checkpointBytes = 2 << 30
	// checkpointEntries is how many changes of the index make a checkpoint due. It bounds their memory, at about 4 MB.
	checkpointEntries = 1 << 15
	// savedEntry is about the bytes that a block takes in the database.
	savedEntry = 64

	checkpointVersion = 1  // format of the database's keys and values
	checkpointSize    = 74 // bytes of a checkpoint before its kinds

	stampFile  = "checkpoint"
	stampMagic = "UNUMCHK\n"
)

// checkpointID is random. The stamp, a file beside the segments, holds that of the last checkpoint, and so ties the
// database to one state of one disk.
type checkpointID [16]byte

// checkpoint describes what the database holds.
type checkpoint struct {
	building bool // it has the records of the segments below head, but no live bytes and no totals
	store    storeID
	id       checkpointID
	previous checkpointID // which the stamp still has after a crash just behind the commit
	head     uint32       // the segment at which replay begins
	length   uint32       // that the head had
	blocks   int
	bytes    int64
	kinds    []erasure.Kind
}

func (c *checkpoint) encode() []byte {
	b := []byte{checkpointVersion, 0}
	if c.building {
		b[1] = 1
	}
	b = slices.Concat(b, c.store[:], c.id[:], c.previous[:])
	b = binary.LittleEndian.AppendUint32(b, c.head)
	b = binary.LittleEndian.AppendUint32(b, c.length)
	b = binary.LittleEndian.AppendUint64(b, uint64(c.blocks))
	b = binary.LittleEndian.AppendUint64(b, uint64(c.bytes))
	for _, k := range c.kinds {
		b = append(b, byte(k.Form), k.Row)
	}
	return b
}

func decodeCheckpoint(b []byte) (c checkpoint, ok bool) {
	if len(b) < checkpointSize || len(b)%2 != 0 || b[0] != checkpointVersion || b[1] > 1 {
		return c, false
	}
	le := binary.LittleEndian
	c = checkpoint{building: b[1] == 1, store: storeID(b[2:]), id: checkpointID(b[18:]), previous: checkpointID(b[34:]),
		head: le.Uint32(b[50:]), length: le.Uint32(b[54:]), blocks: int(le.Uint64(b[58:])), bytes: int64(le.Uint64(b[66:]))}
	for k := range slices.Chunk(b[checkpointSize:], 2) {
		c.kinds = append(c.kinds, erasure.Kind{Form: erasure.Form(k[0]), Row: k[1]})
	}
	return c, true
}

func pageKey(id uint32) []byte { return binary.BigEndian.AppendUint32([]byte{keyPage}, id) }

func (s *Store) dbConfig(bulk bool) indexdb.Config {
	return indexdb.Config{FS: s.fs, Dir: s.cfg.IndexDir, Cache: s.cfg.IndexCache, Bulk: bulk, Log: s.log,
		Damaged: func(db *indexdb.DB, err error) { go s.reload(db, err) }}
}

// due reports whether it is time for a checkpoint. mu is held.
func (s *Store) due() bool {
	large := s.index.db != nil || s.usage.size >= s.cfg.checkpointBytes
	return len(s.index.recent)-s.postponed >= s.cfg.checkpointEntries || large && s.unsaved >= s.cfg.checkpointBytes
}

// checkpointSoon starts a checkpoint in the background if one is due. mu is held.
func (s *Store) checkpointSoon() {
	if s.scheduled || !s.due() || s.usable() != nil {
		return
	}
	s.scheduled = true
	s.background.Go(func() {
		s.checkpointIfDue()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.scheduled = false
	})
}

// checkpointIfDue logs a failure, which costs only memory and a longer replay.
func (s *Store) checkpointIfDue() {
	due := func() bool {
		s.mu.RLock()
		defer s.mu.RUnlock()
		return s.due() && s.usable() == nil
	}
	if !due() {
		return
	}
	s.saving <- struct{}{}
	defer func() { <-s.saving }()
	if !due() {
		return
	}
	if err := s.checkpoint(); err != nil {
		s.log.Warn("block index not saved", "dir", s.dir, "err", err)
	}
}

// checkpoint moves the index's changes from memory to the database. The caller holds s.saving.
func (s *Store) checkpoint() error {
	s.mu.Lock()
	db, changes := s.index.db, len(s.index.recent)
	s.unsaved, s.postponed = 0, changes // a failed attempt is repeated only after as many changes again
	s.mu.Unlock()
	need := int64(changes) * savedEntry
	if db == nil && changes > 2*checkpointEntries { // a build that lacked space has left the whole index in memory
		need += indexdb.BulkReserve
	}
	err := indexdb.CheckSpace(s.fs, filepath.Dir(s.cfg.IndexDir), need)
	if err == nil && db == nil {
		db, err = indexdb.Create(s.dbConfig(false))
	}
	if err != nil {
		return indexFailure(err)
	}

	s.mu.Lock()
	saving := s.index.recent
	s.index.db, s.index.saving, s.index.recent, s.postponed = db, saving, map[Name]entry{}, 0
	s.index.generation++ // without a database, a removal has left nothing that would hide an older hint
	c := checkpoint{head: s.stats.Segments, length: s.entered, blocks: s.index.blocks, bytes: s.index.bytes, kinds: s.index.kinds}
	pages := s.usage.takeUnsaved()
	s.mu.Unlock()

	places := make([]place, 0, len(saving))
	for name, e := range saving {
		places = append(places, place{name, e})
	}
	slices.SortFunc(places, comparePlaces)
	err = s.save(db, c, pages, namePart(places))

	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		maps.Copy(saving, s.index.recent)
		s.index.recent, s.postponed = saving, len(saving)
		s.usage.putBack(pages)
	}
	s.index.saving = nil
	s.index.generation++
	return err
}

// save commits a checkpoint to the database, and then stamps the disk. The caller holds s.saving.
func (s *Store) save(db *indexdb.DB, c checkpoint, pages []savedPage, names ...indexdb.Part) error {
	if err := s.stamp(); err != nil { // in case the last attempt failed
		return indexFailure(err)
	}
	// A removed segment that came back after a crash would never be found again.
	if err := disk.SyncDir(s.fs, s.dir); err != nil {
		return errs.Wrap(err, "sync", s.dir)
	}
	c.store, c.previous = s.id, s.stamped
	rand.Read(c.id[:])
	err := db.Commit(append(names, func(yield func(key, value []byte) bool) {
		more := yield([]byte{keyCheckpoint}, c.encode())
		for _, p := range pages {
			more = more && yield(pageKey(p.id), p.data)
		}
	})...)
	if err != nil {
		return indexFailure(err)
	}
	s.committed = c.id
	return indexFailure(s.stamp())
}

func (s *Store) stampPath() string { return filepath.Join(s.dir, stampFile) }

// stamp makes the stamp name the last checkpoint. It writes in place, which needs no space; a torn stamp costs a rebuild.
func (s *Store) stamp() error {
	if s.stamped == s.committed {
		return nil
	}
	f, err := s.fs.OpenReadWrite(s.stampPath(), vfs.WriteCategoryUnspecified)
	if err != nil {
		return errs.Wrap(err, "write", s.stampPath())
	}
	if _, err = f.WriteAt(append([]byte(stampMagic), s.committed[:]...), 0); err == nil {
		err = disk.SyncData(f)
	}
	if err = errors.Join(err, f.Close()); err == nil && s.stamped == (checkpointID{}) {
		err = disk.SyncDir(s.fs, s.dir)
	}
	if err != nil {
		return errs.Wrap(err, "write", s.stampPath())
	}
	s.stamped = s.committed
	return nil
}

// readStamp returns the zero ID if there is no valid stamp.
func (s *Store) readStamp() (id checkpointID, err error) {
	f, err := s.fs.Open(s.stampPath())
	if errors.Is(err, fs.ErrNotExist) {
		return id, nil
	} else if err != nil {
		return id, err
	}
	defer f.Close()
	b := make([]byte, len(stampMagic)+len(id))
	if n, _ := io.ReadFull(f, b); n == len(b) && string(b[:len(stampMagic)]) == stampMagic {
		id = checkpointID(b[len(stampMagic):])
	}
	return id, nil
}

// unstamp makes every existing database invalid for this disk. The caller holds s.saving.
func (s *Store) unstamp() error {
	s.committed, s.stamped = checkpointID{}, checkpointID{}
	if err := s.fs.Remove(s.stampPath()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errs.Wrap(err, "remove", s.stampPath())
	}
	return errs.Wrap(disk.SyncDir(s.fs, s.dir), "sync", s.dir)
}

// beforeRemoval makes sure that no later Open finds a block in a segment that is empty now. If the database cannot be
// written, it is given up until the next checkpoint, so that a full disk can still be cleaned.
func (s *Store) beforeRemoval() error {
	s.saving <- struct{}{}
	defer func() { <-s.saving }()
	s.mu.RLock()
	err, db := s.usable(), s.index.db
	s.mu.RUnlock()
	if err != nil || db == nil {
		return err
	}
	if err := s.checkpoint(); err != nil {
		s.log.Warn("block index not saved; a restart now would rebuild it", "dir", s.dir, "err", err)
		return s.unstamp()
	}
	return nil
}
