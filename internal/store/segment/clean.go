package segment

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	deadShare   = 0.12    // of the bytes of sealed segments may stay dead: less costs too much copying
	fullShare   = 0.03    // the same on a disk that is full
	newestShare = 0.02    // of the bytes of all segments may stay dead in the newest one, which cannot be cleaned
	deadLeast   = 4 << 20 // bytes may stay dead in the newest segment in any case, and as many in the others
	cleanStep   = 8       // segments cleaned after one walk over the whole index
	lastReserve = 1 << 20 // bytes of the file system that copies leave free at least
	yields      = 4       // while others put blocks, copying rests so many times as long as it worked: it has the time
	ample       = 8       // segments for which there must be room for that
)

// usage says how much of a segment is of use.
type usage struct {
	size int64 // its length: all of it is durable
	live int64 // bytes of the records that the index names
	keep bool  // the disk did not give all of it: blocks may be there that the index does not name
}

func (u *usage) dead() int64 { return u.size - headerSize - u.live }

// place is where a block lies that is to be moved.
type place struct {
	name Name
	at   entry
}

// Clean gives the disk space of forgotten blocks back: it removes segments in
// which nothing is left, and moves what is left of others to the active segment
// first. It ends when no segment is worth it any more, and returns how many bytes
// of disk it gave back, less those it wrote. It ends early, and says so, with
// class Interrupted when ctx ends, NoSpace when the disk has no room for what
// would have to be moved, Unavailable when the store is closed, or IO. One runs
// at a time; another waits for it.
func (s *Store) Clean(ctx context.Context) (int64, error) { return s.clean(ctx, false) }

// CleanThoroughly is Clean, but leaves as little dead space as on a full disk.
func (s *Store) CleanThoroughly(ctx context.Context) (int64, error) { return s.clean(ctx, true) }

func (s *Store) clean(ctx context.Context, thorough bool) (int64, error) {
	select {
	case s.cleaning <- struct{}{}:
		defer func() { <-s.cleaning }()
	case <-ctx.Done():
		return 0, interrupted(ctx, s.dir)
	}
	var freed int64
	failed := s.rotate() // and why segments could not be removed: others can
	tried := map[uint32]bool{}
	for {
		victims, err := s.victims(tried, thorough)
		if err != nil || len(victims) == 0 {
			return freed, errors.Join(failed, err)
		}
		living := s.living(victims)
		for _, v := range victims {
			tried[v] = true
			moved, err := s.move(ctx, living[v])
			freed -= moved
			if err != nil {
				return freed, errors.Join(failed, err)
			}
			size, err := s.removeSegment(v)
			freed += size
			failed = errors.Join(failed, err)
		}
	}
}

// rotate begins a new segment if much of the newest one is dead, so that it can be cleaned.
func (s *Store) rotate() error {
	total := s.Stats().Disk
	s.mu.Lock()
	newest := s.usage[s.stats.Segments]
	if s.closed || newest == nil || newest.dead() <= max(int64(newestShare*float64(total)), deadLeast) {
		s.mu.Unlock()
		return nil
	}
	u := newUnit()
	u.seal, u.next = s.stats.Segments, true
	s.submit(u)
	return u.err
}

func interrupted(ctx context.Context, dir string) error {
	return errs.E(errs.Interrupted, "clean", dir, "%w", context.Cause(ctx))
}

// victims chooses the segments to clean next, of those that were not tried:
// all in which nothing lives, or else, if too much is dead, those that give the
// most for their cost. None: nothing is worth it.
func (s *Store) victims(tried map[uint32]bool, thorough bool) ([]uint32, error) {
	free, err := s.free()
	if err != nil {
		return nil, errs.Wrap(err, "clean", s.dir)
	}
	room := free - s.copyReserve() - headerSize // the copies may begin a segment

	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return nil, errs.E(errs.Unavailable, "clean", s.dir, "the store is closed")
	}
	var empty, rest []uint32
	var size, dead int64
	for num, u := range s.usage {
		if !s.cleanable(num) || tried[num] {
			continue
		}
		size += u.size
		dead += u.dead()
		if u.live == 0 {
			empty = append(empty, num)
		} else if u.dead() > 0 {
			rest = append(rest, num)
		}
	}
	if len(empty) > 0 {
		slices.Sort(empty) // so that what is done to the disk can be repeated
		return empty, nil
	}
	most := max(int64(deadShare*float64(size)), min(s.size, deadLeast))
	enough := min(most, max(int64(fullShare*float64(size)), (free-s.reserve)/4)) // where room is scarce it is worth more copying
	if thorough {
		enough = int64(fullShare * float64(size))
	}
	if dead <= enough {
		return nil, nil
	}

	worth, tight := s.worth, room < s.size+MaxData
	if tight { // each must fit, and makes room for the next
		worth = func(num uint32) float64 { return -float64(s.usage[num].live) }
	}
	slices.SortFunc(rest, func(a, b uint32) int { return cmp.Or(cmp.Compare(worth(b), worth(a)), cmp.Compare(a, b)) })
	n := 0
	for n < len(rest) && n < cleanStep && dead > enough && s.usage[rest[n]].live <= room {
		dead -= s.usage[rest[n]].dead()
		n++
	}
	if n == 0 && len(rest) > 0 && dead > most {
		return nil, noSpace(s.dir, errs.E(errs.NoSpace, "", "", "%d bytes must be moved to free any space, but only %d are available", s.usage[rest[0]].live, max(room, 0)))
	}
	if !tight {
		slices.Sort(rest[:n]) // copies of blocks that are as old lie together, and are likely to die together
	}
	return rest[:n], nil
}

// cleanable reports whether a segment may be cleaned: not the newest, nor one to
// which a commit has just written what the index does not name yet, nor one that
// could not be read, for the disk may recover. mu is held.
func (s *Store) cleanable(num uint32) bool {
	return num < s.stats.Segments && !s.usage[num].keep
}

// worth is the benefit of cleaning a segment by its cost: the space that it
// gives, for as long as that is likely to last, by what is read and written. What
// is in an old segment has lived long and will live on; of a new one more will
// die soon without our doing. (Rosenblum and Ousterhout, 1992.) mu is held.
func (s *Store) worth(num uint32) float64 {
	u := s.usage[num]
	live := float64(u.live) / float64(u.size)
	age := float64(s.stats.Segments - num)
	return (1 - live) * age / (1 + live)
}

// living returns the blocks that the index has in the victims, as they lie there.
func (s *Store) living(victims []uint32) map[uint32][]place {
	found := map[uint32][]place{}
	s.mu.RLock()
	for _, v := range victims {
		if u := s.usage[v]; u != nil && u.live > 0 {
			found[v] = nil
		}
	}
	if len(found) > 0 {
		n := 0
		for name, e := range s.index { // a map may change between two steps of a range
			if places, ok := found[e.segment]; ok {
				found[e.segment] = append(places, place{name, e})
			}
			if n++; n%sweepStep == 0 { // let others write
				s.mu.RUnlock()
				s.mu.RLock()
			}
		}
	}
	s.mu.RUnlock()
	for _, places := range found {
		slices.SortFunc(places, func(a, b place) int { return cmp.Compare(a.at.off, b.at.off) })
	}
	return found
}

// move copies the blocks to the active segment and returns, when they are durable
// there and the index says so, how many bytes that took. It syncs after each
// writeSize, for puts wait for it too. A damaged block is forgotten.
func (s *Store) move(ctx context.Context, places []place) (moved int64, err error) {
	bp := writeBuffers.Get().(*[]byte)
	defer writeBuffers.Put(bp)
	for len(places) > 0 {
		if ctx.Err() != nil {
			return moved, interrupted(ctx, s.dir)
		}
		puts, began := s.puts(), time.Now()
		var copies []*pending
		buf := (*bp)[:0]
		for len(places) > 0 && len(buf) < writeSize {
			p := places[0]
			places = places[1:]
			data, damaged, err := s.readAt(p.name, p.at, buf[len(buf):], true)
			if damaged {
				s.bad(p.name, p.at, err)
				continue
			}
			if err != nil {
				return moved, err
			}
			buf = buf[:len(buf)+len(data)]
			copies = append(copies, &pending{Block: Block{p.name, data}, packed: p.at.len.packed(), crc: p.at.crc, from: p.at})
		}
		n, err := s.putCopies(copies)
		moved += n
		if err != nil {
			return moved, err
		}
		s.yield(ctx, puts, time.Since(began))
	}
	return moved, nil
}

// yield lets others write, if they have since there were so many puts and there is no hurry. Copying worked
// for so long before.
func (s *Store) yield(ctx context.Context, puts uint64, worked time.Duration) {
	free, err := s.free()
	if err != nil || free-s.reserve < ample*s.size || s.puts() == puts {
		return
	}
	clock.Sleep(ctx, min(yields*worked, time.Second)) // Close waits for it
}

// puts returns how many blocks were put since Open.
func (s *Store) puts() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.stats.Puts
}

// putCopies commits copies of blocks, and returns how many bytes that took.
func (s *Store) putCopies(copies []*pending) (written int64, err error) {
	u := newUnit()
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return 0, errs.E(errs.Unavailable, "clean", s.dir, "the store is closed")
	}
	// After a crash the last record of a name counts. So a copy is queued only while
	// what it is a copy of is the block: what is put later comes after it.
	for _, r := range copies {
		if s.index[r.Name] == r.from {
			u.recs = append(u.recs, r)
			u.size += r.span()
		}
	}
	if len(u.recs) == 0 {
		s.mu.Unlock()
		return 0, nil
	}
	s.submit(u)
	for _, r := range u.recs {
		if r.err == nil {
			written += r.span()
		}
	}
	return written, u.err
}

// removeSegment removes a segment in which nothing lives, and returns how many
// bytes of disk that gave.
func (s *Store) removeSegment(num uint32) (int64, error) {
	s.mu.RLock()
	u, closed := *s.usage[num], s.closed
	before := uint32(0)
	for n := range s.usage {
		if n < num {
			before = max(before, n)
		}
	}
	s.mu.RUnlock()
	path := s.segmentPath(num)
	switch {
	case closed:
		return 0, errs.E(errs.Unavailable, "clean", s.dir, "the store is closed")
	case u.keep: // by now
		return 0, nil
	case u.live != 0:
		return 0, errs.E(errs.Busy, "remove segment", path, "%d bytes of it are in use", u.live)
	}
	if before != 0 {
		if err := s.settle(before); err != nil {
			return 0, errs.Wrap(err, "settle", s.segmentPath(before))
		}
	}
	if err := s.fs.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, errs.Wrap(err, "remove segment", path)
	}
	s.files.remove(num) // after the name: nobody opens it again
	s.mu.Lock()
	s.resize(num, 0)
	delete(s.usage, num)
	s.mu.Unlock()
	if err := s.fs.Remove(s.indexPath(num)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("segment index not removed", "file", s.indexPath(num), "err", err) // Open does it
	}
	return u.size, nil
}

// settle makes a segment's file as long as what was written to it, durably: the
// header of the segment after it, which tells that length, is about to go.
func (s *Store) settle(num uint32) error {
	s.mu.RLock()
	want := s.usage[num].size
	s.mu.RUnlock()
	f, err := disk.OpenReadWrite(s.fs, s.segmentPath(num))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	size, err := disk.Size(f)
	if err == nil && size > want {
		err = disk.Truncate(f, want)
	}
	if err == nil {
		err = disk.SyncData(f)
	}
	return errors.Join(err, f.Close())
}
