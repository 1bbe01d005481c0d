package segment

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/indexdb"
)

const (
	// lookAhead is how many missing numbers in a row end the search for segments after the checkpoint. Only damage leaves a gap.
	lookAhead = 32
	// maxInMemory is the most segments whose index is kept in memory if it cannot be written: 4 TB, which take 500 MB.
	maxInMemory = 1 << 16
	// loadAgain is the pause before a store tries again to load, after it lacked space, memory or file descriptors.
	loadAgain = 30 * time.Second
)

// ErrUnready is in the errors of a store that is closed or loading, or whose index fails. They have class Unavailable,
// and say nothing about its disk.
var ErrUnready = errors.New("the store is not ready")

// unready is an ErrUnready with its reason.
type unready string

func (e unready) Error() string        { return string(e) }
func (e unready) Is(target error) bool { return target == ErrUnready }

// Status says whether a store can be used.
type Status struct {
	Loading string // what it is doing instead of serving, with its progress; empty when that has ended
	Failure error  // why it has ended for ever; see Open
	// Altered says that blocks may have appeared or vanished unnoticed: the directory is new, the index was rebuilt, or
	// damage was found that no caller was told of. See Acknowledge.
	Altered bool
	Changed <-chan struct{} // closed when loading begins or ends, and by Alter
}

// Status returns the store's condition.
func (s *Store) Status() Status {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return Status{s.loading, s.failure, s.altered, s.statusChanged}
}

// Await waits until the store has finished loading, and returns why it has failed, or why ctx has ended.
func (s *Store) Await(ctx context.Context) error {
	for {
		st := s.Status()
		if st.Loading == "" {
			return st.Failure
		}
		select {
		case <-st.Changed:
		case <-ctx.Done():
			return errs.E(errs.Unavailable, "use block store", s.dir, "%s", st.Loading)
		}
	}
}

// usable returns an error of class Unavailable unless the store can serve. mu is held.
func (s *Store) usable() error {
	var why string
	switch {
	case s.closed:
		why = "the store is closed"
	case s.loading != "":
		why = s.loading
	case s.failure != nil:
		why = s.failure.Error()
	default:
		return nil
	}
	return &errs.Error{Op: "use block store", Subject: s.dir, Class: errs.Unavailable, Err: unready(why)}
}

// setLoading announces that loading begins or ends. mu is held.
func (s *Store) setLoading(what string) {
	s.loading = what
	close(s.statusChanged)
	s.statusChanged = make(chan struct{})
}

// startLoading loads the store in the background. mu is held.
func (s *Store) startLoading(rebuild bool) {
	s.setLoading("reading the block index")
	s.background.Go(func() {
		began := time.Now()
		s.mu.Lock()
		for s.leading {
			s.changed.Wait()
		}
		s.mu.Unlock()
		s.cleaning <- struct{}{}
		s.saving <- struct{}{}
		err := s.load(rebuild)
		s.identified = true
		if err == nil && s.Stats().Damaged > 0 {
			s.Alter()
		}
		<-s.saving
		<-s.cleaning

		s.mu.Lock()
		defer s.mu.Unlock()
		s.failure, s.stats.Recovery = errs.Wrap(err, "open block store", s.dir), time.Since(began)
		s.setLoading("")
		s.checkpointSoon()
	})
}

// reload rebuilds the index of a running store, after its database was found damaged.
func (s *Store) reload(db *indexdb.DB, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.index.db == db && s.usable() == nil {
		s.log.Error("block index damaged; rebuilding it from the segments", "dir", s.dir, "err", why)
		s.startLoading(true)
	}
}

// load finds out what the store holds: from the database if that is valid, or else from the segments. The caller has the
// roles of leader, cleaner and saver.
func (s *Store) load(rebuild bool) error {
	for ; ; rebuild = false {
		err := s.tryLoad(rebuild)
		if indexCause(err) == nil {
			return err
		}
		s.log.Error("block index not loaded; trying again", "dir", s.dir, "err", err)
		s.mu.Lock()
		s.loading = "waiting to write the block index: " + errs.Line(err)
		s.mu.Unlock()
		select {
		case <-s.closing:
			return s.interruption()
		case <-time.After(loadAgain):
		}
	}
}

// tryLoad returns an indexError if a later attempt may succeed.
func (s *Store) tryLoad(rebuild bool) (err error) {
	var stamp checkpointID
	if !rebuild {
		if stamp, err = s.readStamp(); err != nil {
			return err
		}
	}
	if stamp != (checkpointID{}) {
		s.reset()
		if err = s.resume(stamp); indexCause(err) == nil || shortage(err) {
			return err
		}
	}
	if !full(indexCause(err)) { // or else a build has run out of space, and may continue
		if err != nil {
			s.log.Warn("block index unusable; rebuilding it from the segments", "dir", s.dir, "err", err)
		}
		err = s.loadSegments(true)
	}
	if indexCause(err) == nil || shortage(err) || s.listed > maxInMemory {
		return err
	}
	s.log.Error("block index not built; keeping it in memory", "dir", s.dir, "err", err)
	return s.loadSegments(false)
}

// indexCause returns the cause of an indexError, and nil for other errors.
func indexCause(err error) error {
	e, _ := errors.AsType[indexError](err)
	return e.cause
}

// shortage reports whether the index has failed for a reason that says nothing about it.
func shortage(err error) bool {
	cause := indexCause(err)
	return errors.Is(cause, syscall.EMFILE) || errors.Is(cause, syscall.ENFILE) || errors.Is(cause, syscall.ENOMEM)
}

// loadSegments discards the index and reads all segments. With build, a large store's index goes straight to the database.
func (s *Store) loadSegments(build bool) error {
	s.reset()
	stamped, err := disk.Exists(s.fs, s.stampPath())
	if err != nil {
		return err
	}
	if indexed, _ := disk.Exists(s.fs, s.cfg.IndexDir); stamped || indexed {
		s.Alter()
		if err := s.unstamp(); err != nil {
			return err
		}
		_ = s.fs.RemoveAll(s.cfg.IndexDir) // without the stamp it only takes space
	}
	nums, err := s.list()
	if err == nil {
		nums, err = s.identify(nums)
	}
	if err == nil {
		nums, err = s.trim(nums)
	}
	if err != nil {
		return err
	}
	if build && int64(len(nums)-1)*s.size >= s.cfg.checkpointBytes {
		db, err := indexdb.Create(s.dbConfig(true))
		if err != nil {
			return indexFailure(err)
		}
		s.setDB(db)
		return s.build(nums, 0)
	}
	return s.replay(nums, s.adopt)
}

// reset forgets all that the store knows of its contents.
func (s *Store) reset() {
	if a := s.active; a != nil {
		s.files.remove(a.num)
	}
	s.active, s.last, s.lastLen = nil, 0, 0
	s.committed, s.stamped = checkpointID{}, checkpointID{}
	s.setDB(nil)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.index = index{recent: map[Name]entry{}, generation: s.index.generation + 1, kinds: s.index.kinds}
	s.usage, s.head, s.unsaved, s.postponed = usageTable{}, head{}, 0, 0
}

// setDB closes the database, and uses db instead.
func (s *Store) setDB(db *indexdb.DB) {
	s.mu.Lock()
	old := s.index.db
	s.index.db = db
	s.index.generation++
	s.mu.Unlock()
	if old != nil {
		_ = old.Close() // all that it holds is durable
	}
}

// reopenDB opens the database in the given mode.
func (s *Store) reopenDB(bulk bool) error {
	s.setDB(nil)
	db, err := indexdb.Open(s.dbConfig(bulk))
	s.setDB(db)
	return indexFailure(err)
}

func mismatch(format string, a ...any) error { return indexFailure(fmt.Errorf(format, a...)) }

// resume loads the last checkpoint, and replays what was written after it.
func (s *Store) resume(stamp checkpointID) error {
	// In bulk mode nothing is compacted before it is known whether a build is under way.
	if err := s.reopenDB(true); err != nil {
		return err
	}
	c, table, err := readCheckpoint(s.index.db)
	if err != nil {
		return indexFailure(err)
	}
	if stamp != c.id && stamp != c.previous {
		return mismatch("it belongs to another disk, or to another state of this one")
	}
	if s.committed, s.stamped = c.id, stamp; !s.identified {
		s.id = c.store
	}
	s.mu.Lock()
	s.usage, s.index.blocks, s.index.bytes, s.index.kinds = table, c.blocks, c.bytes, c.kinds
	s.mu.Unlock()

	var nums []uint32
	if c.building {
		nums, err = s.list()
	} else {
		nums, err = s.following(c.head)
	}
	if err == nil {
		nums, err = s.trim(nums)
	}
	switch {
	case err != nil:
		return err
	case len(nums) == 0 || nums[0] > c.head || nums[len(nums)-1] < c.head:
		return mismatch("segment %d is missing", c.head)
	case c.building:
		return s.build(nums, c.head)
	}
	if err := s.reopenDB(false); err != nil {
		return err
	}
	if err := s.recheck(c.head); err != nil {
		return err
	}
	was := s.usage.get(c.head)
	err = s.replay(nums, func(num uint32, recs []placed) error {
		known := 0 // these records are in the index, or were forgotten
		for num == c.head && known < len(recs) && recs[known].off < c.length {
			known++
		}
		if err := s.adopt(num, recs[known:]); err != nil || !was.keep && !was.suspect {
			return err
		}
		return s.readopt(num, recs[:known])
	})
	if err != nil {
		return err
	}
	if size := s.usage.get(c.head).size; size < c.length {
		return mismatch("segment %d has %d bytes, but had %d", c.head, size, c.length)
	}
	if last := s.usage.next(s.last + 1); last != 0 {
		return mismatch("segment %d is missing", last)
	}
	return nil
}

func readCheckpoint(db *indexdb.DB) (c checkpoint, table usageTable, err error) {
	valid := false
	err = db.Scan([]byte{keyCheckpoint}, []byte{keyPage + 1}, func(key, value []byte) bool {
		if key[0] == keyCheckpoint {
			c, valid = decodeCheckpoint(value)
		} else {
			valid = valid && len(key) == len(pageKey(0)) && table.restore(savedPage{binary.BigEndian.Uint32(key[1:]), value})
		}
		return valid
	})
	if err == nil && !valid {
		err = errors.New("it has no checkpoint of a known version")
	}
	return c, table, err
}

// following returns the segments from first on. None of them has been cleaned, so their numbers are consecutive.
func (s *Store) following(first uint32) (nums []uint32, err error) {
	for num, missing := first, 0; missing < lookAhead && num != 0; num++ {
		is, err := disk.Exists(s.fs, s.segmentPath(num))
		if err != nil {
			return nil, err
		}
		if missing++; is {
			nums, missing = append(nums, num), 0
		}
	}
	return nums, nil
}

// recheck looks at the segments below head about which the checkpoint may be wrong. Empty ones may have been removed since.
// Blocks that were forgotten as damaged are read again, because the disk may have recovered.
func (s *Store) recheck(head uint32) error {
	var doubtful []usage
	for u := range s.usage.from(0) {
		if u.num < head && (u.live == 0 || u.keep || u.suspect) {
			doubtful = append(doubtful, u)
		}
	}
	for _, u := range doubtful {
		if err := s.interruption(); err != nil {
			return err
		}
		is, err := disk.Exists(s.fs, s.segmentPath(u.num))
		switch {
		case err != nil:
			return err
		case !is && u.live == 0:
			s.forgetSegment(u.num)
		case is && (u.keep || u.suspect):
			next, err := s.open(s.usage.next(u.num+1), false)
			if errors.Is(err, fs.ErrNotExist) {
				next = &found{err: err}
			} else if err != nil {
				return err
			}
			next.close()
			if err := s.readSealed([]uint32{u.num}, next, s.readopt); err != nil {
				return err
			}
		}
	}
	return nil
}

// interruption returns an error once Close has been called.
func (s *Store) interruption() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return errs.E(errs.Interrupted, "", "", "the store was closed")
	}
	return nil
}

// replay passes the records of the newest segments to take, and makes the last one the active one.
func (s *Store) replay(nums []uint32, take func(uint32, []placed) error) error {
	if len(nums) > 0 {
		tail, err := s.open(nums[len(nums)-1], true)
		if err != nil {
			return err
		}
		defer tail.close()
		if err := s.readSealed(nums[:len(nums)-1], tail, take); err != nil {
			return err
		}
		if err := s.recoverTail(tail, take); err != nil {
			return err
		}
	}
	// Names made by an earlier process that did not live to sync them.
	if err := disk.SyncDir(s.fs, s.dir); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stats.Segments, s.entered = s.last, s.usage.get(s.last).size
	for _, num := range nums {
		s.unsaved += int64(s.usage.get(num).size)
	}
	return nil
}

// adopt enters a segment's records into the index, except those that a later record has replaced.
func (s *Store) adopt(num uint32, recs []placed) error {
	for _, r := range recs {
		old, err := s.index.get(r.name, hint{}) // only the loader changes the index now
		if err != nil {
			return err
		}
		if e := r.in(num); e.position() > old.position() {
			s.mu.Lock()
			s.enter(r.name, old, e)
			s.mu.Unlock()
		}
	}
	return nil
}

// readopt enters those of a segment's records that the index has forgotten, but that are intact.
func (s *Store) readopt(num uint32, recs []placed) error {
	var intact []placed
	for _, r := range recs {
		if old, err := s.index.get(r.name, hint{}); err != nil {
			return err
		} else if old.position() >= r.in(num).position() {
			continue
		}
		if _, _, err := s.readAt(r.name, r.in(num), nil, true); err == nil {
			intact = append(intact, r)
		} else if !errs.Has(err, errs.Corrupt) {
			s.register(num, int64(s.usage.get(num).size), true)
		}
	}
	if len(intact) > 0 {
		s.Alter()
	}
	return s.adopt(num, intact)
}
