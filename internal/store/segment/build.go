package segment

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/store/indexdb"
)

// Building the index is an external sort. Runs of records are sorted in memory and committed, each with a checkpoint from
// which an interrupted build continues. A later run hides the earlier ones, so the last record of a name wins. The runs
// are then merged once, and the result is counted.

const (
	// buildSlices is how many ranges of names are merged separately. It bounds the extra space, and the wait of Close.
	buildSlices = 16
	// reportEvery is the interval at which a build logs its progress.
	reportEvery = 30 * time.Second
)

// build fills the database, which is in bulk mode, from the segments. Those below from are in it already.
func (s *Store) build(nums []uint32, from uint32) error {
	s.log.Info("building the block index", "dir", s.dir, "segments", len(nums), "from", from)
	s.Alter()
	began, tail := time.Now(), nums[len(nums)-1]
	logged := began
	report := func(step int, what string, done, all int) error {
		progress := fmt.Sprintf("step %d of 3, %s, %d%%", step, what, 100*done/all)
		if time.Since(logged) >= reportEvery {
			logged = time.Now()
			s.log.Info("building the block index", "dir", s.dir, "progress", progress)
		}
		s.mu.Lock()
		s.loading = "building the block index: " + progress
		s.mu.Unlock()
		return s.interruption()
	}

	next, err := s.open(tail, false)
	if err != nil {
		return err
	}
	next.close()
	limit := int(s.cfg.IndexCache / savedEntry) // the cache is not in use yet
	run := make([]place, 0, limit)
	i, _ := slices.BinarySearch(nums, from)
	err = s.readSealed(nums[i:len(nums)-1], next, func(num uint32, recs []placed) error {
		for _, r := range recs {
			run = append(run, place{r.name, r.in(num)})
		}
		if i++; len(run)+len(recs) > limit || nums[i] == tail {
			if err := s.saveRun(run, nums[i]); err != nil {
				return err
			}
			run = run[:0]
		}
		return report(1, "reading segments", i, len(nums))
	})
	if err != nil {
		return err
	}

	for i := range buildSlices {
		first, last := sliceBounds(i)
		if err := cmp.Or(report(2, "sorting", i, buildSlices), indexFailure(s.index.db.Compact(nameKey(first), nameKey(last)))); err != nil {
			return err
		}
	}
	if err := s.countEntries(func(at Name) error { return report(3, "counting", int(at[0]), 256) }); err != nil {
		return err
	}
	c := checkpoint{head: tail, blocks: s.index.blocks, bytes: s.index.bytes, kinds: s.index.kinds}
	if err := s.save(s.index.db, c, s.unsavedPages()); err != nil {
		return err
	}
	if err := s.reopenDB(false); err != nil {
		return err
	}
	s.log.Info("block index built", "dir", s.dir, "blocks", c.blocks, "took", time.Since(began))
	return s.replay([]uint32{tail}, s.adopt)
}

// sliceBounds returns the first and the last name of a slice.
func sliceBounds(i int) (first, last Name) {
	const width = 256 / buildSlices
	for k := range last {
		last[k] = 0xff
	}
	first[0], last[0] = byte(i*width), byte(i*width+width-1)
	return first, last
}

func (s *Store) unsavedPages() []savedPage {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.usage.takeUnsaved()
}

// saveRun commits the records of the segments below next, as one table for each slice.
func (s *Store) saveRun(run []place, next uint32) error {
	slices.SortFunc(run, func(a, b place) int {
		if c := comparePlaces(a, b); c != 0 {
			return c
		}
		return cmp.Compare(b.at.position(), a.at.position())
	})
	run = slices.CompactFunc(run, func(a, b place) bool { return a.name == b.name })
	var parts []indexdb.Part
	for i := buildSlices - 1; len(run) > 0; i-- {
		first, _ := sliceBounds(i)
		if at, _ := slices.BinarySearchFunc(run, place{name: first}, comparePlaces); at < len(run) {
			parts, run = append(parts, namePart(run[at:])), run[:at]
		}
	}
	return s.save(s.index.db, checkpoint{building: true, head: next}, s.unsavedPages(), parts...)
}

// countEntries computes the live bytes, the totals and the kinds from the database.
func (s *Store) countEntries(report func(Name) error) error {
	for from, more := (Name{}), true; more; {
		places, err := scanEntries(s.index.db, from, walkStep)
		if err = cmp.Or(err, report(from)); err != nil || len(places) == 0 {
			return err
		}
		s.mu.Lock()
		for _, p := range places {
			s.count(p.at, 1)
			s.noteKind(p.name)
		}
		s.mu.Unlock()
		from, more = After(places[len(places)-1].name)
	}
	return nil
}
