package disks

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// movers is how many blocks leave a retiring disk at once, so that they share syncs.
	movers = 16
	// namesPage is how many of its names are held in memory at a time.
	namesPage = 4096
	// listAfter is how long after the start each disk's segments are listed, so that the start does not pay for it.
	listAfter = time.Minute
	// maxListed is the most segments for which that is done, 2 TB. On a larger disk, the scrub finds those that are gone.
	maxListed = 1 << 15
)

// Repairer fetches the blocks that the node lacks.
type Repairer interface {
	// Recheck makes it look for missing blocks. Once it has returned nil, that happens even after a crash.
	Recheck() error
	// Whole reports whether it has looked since then, and none is missing.
	Whole() bool
}

// Run watches and retires disks until ctx ends. It fails if the primary disk's store cannot be loaded.
func (s *Set) Run(ctx context.Context, r Repairer) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	altered := make(chan struct{}, 1)
	wg.Go(func() { s.dropDuplicates(ctx, altered) })
	for _, m := range s.members {
		wg.Go(func() {
			if clock.Sleep(ctx, listAfter) && s.Await(ctx) == nil && m.working() && m.store.Stats().Files <= maxListed {
				s.findMissing(m)
			}
		})
	}
	for _, m := range s.members[1:] {
		wg.Go(func() { s.watch(ctx, m) })
		wg.Go(func() { s.supervise(ctx, m, r) })
		wg.Go(func() {
			if err := s.follow(ctx, m, r, altered); err != nil {
				m.takeOut(err)
			}
		})
	}
	wg.Go(func() { s.vacatePrimary(ctx) })
	return s.explain(s.follow(ctx, s.members[0], r, altered))
}

// follow tells the Repairer, and signals altered, each time that a disk has other blocks than it had. It returns when
// the disk is out or ctx ends, or with the store's failure.
func (s *Set) follow(ctx context.Context, m *member, r Repairer, altered chan<- struct{}) error {
	returned := false
	if !m.primary {
		returned, _ = disk.Exists(s.cfg.FS, s.outMark(m))
	}
	for m.working() {
		st := m.store.Status()
		if st.Failure != nil && m.working() {
			return st.Failure
		}
		if st.Loading == "" && (st.Altered || returned) {
			if m.do(0, func() error { return m.store.Acknowledge(r.Recheck) }) == nil && returned {
				returned = s.cfg.FS.Remove(s.outMark(m)) != nil
			}
			select {
			case altered <- struct{}{}:
			default:
			}
		}
		select {
		case <-st.Changed:
		case <-m.life.Done():
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

// findMissing looks for segments that have vanished.
func (s *Set) findMissing(m *member) {
	if err := m.do(0, m.store.FindMissing); err != nil && m.working() {
		s.cfg.Log.Warn("cannot look for missing segments", "disk", m.path, "err", err)
	}
}

// supervise retires a disk if that was asked for, and has its blocks replaced if it fails.
func (s *Set) supervise(ctx context.Context, m *member, r Repairer) {
	var copied progress
	for m.retiring && m.working() {
		if s.Await(ctx) != nil {
			return
		}
		err := s.drain(ctx, m, &copied)
		if err == nil {
			err = s.finish(m)
		}
		if err == nil {
			s.eraseRetired(m)
			return
		}
		m.stalled.Store(&err)
		if !clock.Sleep(ctx, s.cfg.probeEvery) {
			return
		}
	}
	select {
	case <-ctx.Done():
		return
	case <-m.life.Done():
	}
	s.cfg.Log.Error("data disk taken out", "disk", m.path, "err", context.Cause(m.life))
	m.release()
	_ = writeFile(s.cfg.FS, s.outMark(m), nil) // without it, the disk's return only goes unnoticed for longer
	if err := r.Recheck(); err != nil {
		s.cfg.Log.Error("cannot start the repair of a data disk", "disk", m.path, "err", err)
	}
	// A failed disk may hold only copies, so it stays listed while blocks are missing, and keeps its files.
	for m.retiring && !m.retired.Load() && clock.Sleep(ctx, s.cfg.probeEvery) {
		if r.Whole() {
			s.mu.Lock()
			err := s.unlist(m)
			s.mu.Unlock()
			m.retired.Store(err == nil)
			s.cfg.Log.Info("retiring a failed data disk", "disk", m.path, "err", err)
		}
	}
}

// stays reports whether a disk that is not retiring has the block.
func (s *Set) stays(name segment.Name) bool {
	return slices.ContainsFunc(s.members, func(m *member) bool { return !m.retiring && m.has(name) })
}

// progress says which of a disk's names have been copied once: those before next, or all.
type progress struct {
	next segment.Name
	all  bool
}

// eachPage calls f with a store's names from a given one on, some at a time, until it fails.
func eachPage(store *segment.Store, from segment.Name, f func([]segment.Name) error) error {
	for more := true; more; {
		names, err := store.Names(from, namesPage)
		if err != nil || len(names) == 0 {
			return err
		}
		from, more = segment.After(names[len(names)-1])
		if err := f(names); err != nil {
			return err
		}
	}
	return nil
}

// drain copies a disk's blocks to the others. Each is put at least once, which verifies an existing copy.
func (s *Set) drain(ctx context.Context, m *member, copied *progress) error {
	if err := s.checkSpace(); err != nil && m.stalled.Load() != nil && m.store.Stats().Blocks > 0 {
		return err // without listing blocks again
	}
	err := eachPage(m.store, copied.next, func(names []segment.Name) error {
		if copied.all {
			names = slices.DeleteFunc(names, s.stays)
		}
		for batch := range slices.Chunk(names, movers) {
			if err := s.moveAll(ctx, m, batch); err != nil {
				return err
			}
			if !copied.all {
				copied.next = batch[len(batch)-1]
			}
		}
		return ctx.Err()
	})
	if err == nil {
		*copied = progress{all: true}
	}
	return err
}

// moveAll copies some blocks of a disk to the others, in parallel.
func (s *Set) moveAll(ctx context.Context, m *member, names []segment.Name) error {
	if err := errors.Join(ctx.Err(), s.checkSpace()); err != nil {
		return err
	}
	failed := make([]error, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() { failed[i] = s.move(m, name) })
	}
	wg.Wait()
	if err := cmp.Or(failed...); err != nil {
		return err
	}
	m.stalled.Store(nil)
	return nil
}

// checkSpace fails unless a batch would leave writers more than the reserve.
func (s *Set) checkSpace() error {
	free, err := s.Free()
	if err == nil && free < 2*s.cfg.Reserve+movers*segment.MaxData {
		return errors.New("the node's other disks are full")
	}
	return err
}

func (s *Set) move(m *member, name segment.Name) error {
	data, err := s.getQuietly(m, name)
	switch {
	case errs.Has(err, errs.NotFound), errs.Has(err, errs.Corrupt): // collected, or counted as damage
		return nil
	case err != nil:
		return err
	case s.cfg.Matches != nil && !s.cfg.Matches(name, data): // a put would give the wrong bytes valid page checksums
		return m.do(s.cfg.hangAfter, func() error { m.store.Forget(name); m.store.Alter(); return nil })
	case int(m.store.Size(name)) < len(data):
		return s.PutPacked(name, data)
	}
	return s.Put(name, data)
}

// finish takes a drained disk out. The lock keeps a sweep from dropping a copy that was just counted.
func (s *Set) finish(m *member) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := eachPage(m.store, segment.Name{}, func(names []segment.Name) error {
		if slices.ContainsFunc(names, func(n segment.Name) bool { return !s.stays(n) }) {
			return errors.New("some blocks must be copied again")
		}
		return nil
	})
	if err != nil {
		return err
	}
	if m.store.Stats().Damaged > 0 {
		m.takeOut(errors.New("some of its blocks could not be read"))
	}
	if !m.working() {
		return m.failure()
	}
	if err := s.unlist(m); err != nil {
		return err
	}
	s.retirements.Add(1)
	m.takeOut(errDrained)
	return nil
}

// errDrained is why a disk is out that has not failed.
var errDrained = errors.New("it is retired")

// unlist removes a disk from the manifest. The caller holds mu.
func (s *Set) unlist(m *member) error {
	delete(s.known, m.path)
	err := s.saveManifest()
	if err != nil {
		s.known[m.path] = m.recorded
	}
	return err
}

func (s *Set) eraseRetired(m *member) {
	err := newMember(m.path).do(s.cfg.hangAfter, func() error { // m itself accepts no more calls
		return errors.Join(m.store.Close(), s.cfg.FS.RemoveAll(s.indexDir(m)), erase(s.cfg.FS, m.path, s.cfg.Owner))
	})
	m.retired.Store(true)
	s.cfg.Log.Info("data disk retired", "disk", m.path, "err", err)
}
