package segment

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// unalteredFile exists while the store's owner knows of all blocks that have appeared or vanished. Its absence is the
// signal, so that a new directory and a full disk need no write.
const unalteredFile = "unaltered"

// Alter records, also for later processes, that blocks may have appeared or vanished without the owner's knowledge.
func (s *Store) Alter() {
	s.altering.Lock()
	defer s.altering.Unlock()
	path := filepath.Join(s.dir, unalteredFile)
	if is, _ := disk.Exists(s.fs, path); is {
		if err := errors.Join(s.fs.Remove(path), disk.SyncDir(s.fs, s.dir)); err != nil {
			s.log.Warn("cannot record that blocks have changed", "dir", s.dir, "err", err)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.altered = true
	s.setLoading(s.loading)
}

// Acknowledge calls tell, which makes the owner compare the store with its records, and clears Status.Altered if that
// succeeds.
func (s *Store) Acknowledge(tell func() error) error {
	s.altering.Lock()
	defer s.altering.Unlock()
	if err := tell(); err != nil {
		return err
	}
	if f, err := disk.Create(s.fs, filepath.Join(s.dir, unalteredFile)); err == nil { // or else the next process tells again
		f.Close()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.altered = false
	return nil
}

// FindMissing forgets the blocks of segments whose files have vanished, which Open does not notice in a large store. It
// lists the directory.
func (s *Store) FindMissing() error {
	s.mu.RLock()
	err, db, newest := s.usable(), s.index.db, s.stats.Segments
	s.mu.RUnlock()
	if err != nil || db == nil {
		return err
	}
	var present []uint32
	err = disk.EachName(s.fs, s.dir, func(name string) {
		if num, ext := parseName(name); ext == "seg" {
			present = append(present, num)
		}
	})
	if err != nil {
		return errs.Wrap(err, "list", s.dir)
	}
	slices.Sort(present)
	missing := map[uint32]bool{}
	s.mu.RLock()
	for u := range s.usage.from(0) {
		if _, is := slices.BinarySearch(present, u.num); !is && u.num < newest && u.live > 0 {
			missing[u.num] = true
		}
	}
	s.mu.RUnlock()
	if len(missing) == 0 {
		return nil
	}
	for num := range missing {
		s.note(num, 0, &errs.Error{Op: "find segment", Subject: s.segmentPath(num), Class: errs.Corrupt, Err: fs.ErrNotExist})
	}
	defer s.Alter()
	return s.walk(func(places []place) error {
		for _, p := range places {
			if missing[p.at.segment] {
				s.giveUp(p.name, p.at, false)
			}
		}
		s.checkpointIfDue()
		return nil
	})
}
