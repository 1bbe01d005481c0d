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
	cleanStep   = 8       // segments that are chosen at a time, from as many pages
	emptyStep   = 1024    // empty segments that are removed after one checkpoint
	lastReserve = 1 << 20 // bytes of the file system that copies leave free at least
	yields      = 4       // while others put blocks, copying rests so many times as long as it worked: it has the time
	ample       = 8       // segments for which there must be room for that, and for lazy cleaning
	lazySlack   = 4       // segments' worth of dead bytes that lazy cleaning leaves in addition
)

// effort says how much dead space a cleaning may leave.
type effort int

const (
	lazy effort = iota
	normal
	thorough
)

// Clean gives the disk space of forgotten blocks back: it removes segments in
// which nothing is left, and moves what is left of others to the active segment
// first. It ends when no segment is worth it any more, and returns how many bytes
// of disk it gave back, less those it wrote. It ends early, and says so, with
// class Interrupted when ctx ends, NoSpace when the disk has no room for what
// would have to be moved, Unavailable when the store is closed, or IO. One runs
// at a time; another waits for it.
func (s *Store) Clean(ctx context.Context) (int64, error) { return s.clean(ctx, normal) }

// CleanLazily is Clean, but leaves some segments' worth more while the disk has ample room. The blocks of a file that
// is being overwritten die roughly in order, so the segments that they are leaving are about to become empty anyway.
func (s *Store) CleanLazily(ctx context.Context) (int64, error) { return s.clean(ctx, lazy) }

// CleanThoroughly is Clean, but leaves as little dead space as on a full disk.
func (s *Store) CleanThoroughly(ctx context.Context) (int64, error) { return s.clean(ctx, thorough) }

func (s *Store) clean(ctx context.Context, how effort) (int64, error) {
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
		victims, empty, err := s.victims(tried, how)
		if err == nil && empty {
			err = s.beforeRemoval()
		}
		if err != nil || len(victims) == 0 {
			return freed, errors.Join(failed, err)
		}
		for _, v := range victims {
			if !empty {
				moved, err := s.vacate(ctx, v)
				if freed -= moved; err != nil {
					return freed, errors.Join(failed, err)
				}
			}
			size, err := s.removeSegment(v)
			if freed, failed = freed+size, errors.Join(failed, err); size == 0 {
				tried[v] = true
			}
			if errs.Has(err, errs.Unavailable) {
				return freed, failed
			}
		}
	}
}

// vacate moves a segment's blocks to the active one, so that it can be removed. It returns the bytes that it wrote.
func (s *Store) vacate(ctx context.Context, num uint32) (moved int64, err error) {
	places, err := s.living(num)
	if err == nil {
		moved, err = s.move(ctx, places)
	}
	if err == nil {
		err = s.beforeRemoval()
	}
	return moved, err
}

// rotate begins a new segment if much of the newest one is dead, so that it can be cleaned.
func (s *Store) rotate() error {
	total := s.Stats().Disk
	s.mu.Lock()
	newest := s.usage.get(s.stats.Segments)
	if s.usable() != nil || newest.dead() <= max(int64(newestShare*float64(total)), deadLeast) {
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

// victims chooses the segments to clean next, of those that were not tried: empty ones, or else, if too much is dead,
// those that give the most for their cost. None: nothing is worth it.
func (s *Store) victims(tried map[uint32]bool, how effort) (victims []uint32, empty bool, err error) {
	free, err := s.free()
	if err != nil {
		return nil, false, errs.Wrap(err, "clean", s.dir)
	}
	room := free - s.copyReserve() - headerSize // the copies may begin a segment

	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.usable(); err != nil {
		return nil, false, err
	}
	for num := range tried {
		if s.usage.get(num).num != 0 {
			s.usage.update(num, func(*usage) {}) // see summarize
		}
	}
	// The newest segment is skipped, and so is one to which a commit has written what the index does not name yet.
	skip := func(num uint32) bool { return num >= s.stats.Segments || tried[num] }
	var pages []*page
	var size, dead int64
	for _, p := range s.usage.pages {
		sum := p.summarize(skip)
		size, dead = size+sum.size, dead+sum.dead
		if sum.least < 1 {
			pages = append(pages, p)
		}
		for i := 0; sum.least == 0 && i < len(p.segments) && len(victims) < emptyStep; i++ {
			if u := p.segments[i]; u.live == 0 && !u.keep && !skip(u.num) {
				victims = append(victims, u.num)
			}
		}
	}
	if len(victims) > 0 {
		return victims, true, nil
	}
	most := max(int64(deadShare*float64(size)), min(s.size, deadLeast))
	if how == lazy && free-s.reserve >= ample*s.size {
		most += lazySlack * s.size
	}
	enough := min(most, max(int64(fullShare*float64(size)), (free-s.reserve)/4)) // where room is scarce it is worth more copying
	if how == thorough {
		enough = int64(fullShare * float64(size))
	}
	if dead <= enough {
		return nil, false, nil
	}

	tight := room < s.size+MaxData // each must fit, and makes room for the next
	best := s.rank(pages, skip, tight)
	for _, u := range best {
		if len(victims) == cleanStep || dead <= enough || int64(u.live) > room {
			break
		}
		victims, dead = append(victims, u.num), dead-u.dead()
	}
	if len(victims) == 0 && len(best) > 0 && dead > most {
		return nil, false, noSpace(s.dir, errs.E(errs.NoSpace, "", "", "%d bytes must be moved to free any space, but only %d are available", best[0].live, max(room, 0)))
	}
	if !tight {
		slices.Sort(victims) // copies of blocks that are as old lie together, and are likely to die together
	}
	return victims, false, nil
}

// rank returns the segments of the most promising pages, those first that are most worth cleaning, or, if space is
// tight, that have the fewest live bytes. mu is held.
func (s *Store) rank(pages []*page, skip func(uint32) bool, tight bool) (best []usage) {
	promise := func(p *page) float64 { return s.worth(p.segments[0].num, p.summary.least) }
	worth := func(u usage) float64 { return s.worth(u.num, float64(u.live)/float64(u.size)) }
	if tight {
		promise = func(p *page) float64 { return -p.summary.least }
		worth = func(u usage) float64 { return -float64(u.live) }
	}
	slices.SortStableFunc(pages, func(a, b *page) int { return cmp.Compare(promise(b), promise(a)) })
	for _, p := range pages[:min(len(pages), cleanStep)] {
		for _, u := range p.segments {
			if u.dead() > 0 && !u.keep && !skip(u.num) {
				best = append(best, u)
			}
		}
	}
	slices.SortFunc(best, func(a, b usage) int { return cmp.Or(cmp.Compare(worth(b), worth(a)), cmp.Compare(a.num, b.num)) })
	return best
}

// worth is the benefit of cleaning a segment by its cost, given the share of it that is live: the space that it
// gives, for as long as that is likely to last, by what is read and written. What
// is in an old segment has lived long and will live on; of a new one more will
// die soon without our doing. (Rosenblum and Ousterhout, 1992.) mu is held.
func (s *Store) worth(num uint32, live float64) float64 {
	return (1 - live) * float64(s.stats.Segments-num) / (1 + live)
}

// living returns the blocks that the index has in a segment, in the order in which they lie there. It looks up the
// records that the segment's index file lists, or else its own, and walks the whole index only if both are damaged.
func (s *Store) living(num uint32) ([]place, error) {
	s.mu.RLock()
	err, u, newest, large := s.usable(), s.usage.get(num), s.head, s.index.db != nil
	s.mu.RUnlock()
	if err != nil || u.live == 0 {
		return nil, err
	}
	if newest.num == num {
		if places, all, err := s.alive(num, newest.recs); all || err != nil {
			return places, err
		}
	}
	recs, covered, _ := s.indexed(num, maxSegment)
	if large && covered < int64(u.size) {
		if f, err := s.open(num, false); err == nil {
			recs = append(recs, s.scan(f, covered, int64(u.size), false).recs...)
			f.close()
		}
	}
	places, all, err := s.alive(num, recs)
	if all || err != nil {
		return places, err
	}
	places = nil
	err = s.walk(func(some []place) error {
		places = append(places, slices.DeleteFunc(some, func(p place) bool { return p.at.segment != num })...)
		return nil
	})
	slices.SortFunc(places, func(a, b place) int { return cmp.Compare(a.at.off, b.at.off) })
	return places, err
}

// alive returns those of a segment's records that the index names, and whether it names no others there.
func (s *Store) alive(num uint32, recs []placed) (places []place, all bool, err error) {
	hints := make([]hint, len(recs))
	for i, r := range recs {
		hints[i] = s.peek(r.name)
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.head.num == num && len(s.head.recs) > len(recs) { // a hint is only of use for its own name
		for i := range recs {
			if recs[i].name != s.head.recs[i].name {
				hints[i] = hint{}
			}
		}
		recs = s.head.recs
		hints = append(hints, make([]hint, len(recs)-len(hints))...)
	}
	var live int64
	for i, r := range recs {
		if e, err := s.current(r.name, hints[i]); err != nil {
			return nil, false, err
		} else if e == r.in(num) {
			places, live = append(places, place{r.name, e}), live+e.span()
		}
	}
	return places, live == int64(s.usage.get(num).live), s.usable()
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
				if s.bad(p.name, p.at, err) {
					s.Alter()
				}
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
	for _, r := range copies {
		s.addTableToCopy(r)
		r.hint = s.peek(r.Name)
	}
	s.mu.Lock()
	// After a crash the last record of a name counts. So a copy is queued only while
	// what it is a copy of is the block: what is put later comes after it.
	for _, r := range copies {
		if e, err := s.current(r.Name, r.hint); err != nil {
			s.mu.Unlock()
			return 0, err
		} else if e == r.from {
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
// bytes of disk that gave. It must have been empty at the last beforeRemoval.
func (s *Store) removeSegment(num uint32) (int64, error) {
	s.mu.RLock()
	err, u, before := s.usable(), s.usage.get(num), s.usage.before(num)
	s.mu.RUnlock()
	path := s.segmentPath(num)
	switch {
	case err != nil:
		return 0, err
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
	s.forgetSegment(num)
	return int64(u.size), nil
}

// forgetSegment clears away what is left of a segment whose file is gone.
func (s *Store) forgetSegment(num uint32) {
	s.files.remove(num)
	if err := s.fs.Remove(s.indexPath(num)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("segment index not removed", "file", s.indexPath(num), "err", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.usage.remove(num)
}

// settle makes a segment's file as long as what was written to it, durably: the
// header of the segment after it, which tells that length, is about to go.
func (s *Store) settle(num uint32) error {
	s.mu.RLock()
	want := int64(s.usage.get(num).size)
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
