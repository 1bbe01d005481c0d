package disks

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/segment"
)

// movers is how many blocks leave a retiring disk at once, so that they share syncs.
const movers = 16

// Repairer fetches the blocks that the node lacks.
type Repairer interface {
	// Recheck makes it look for missing blocks.
	Recheck()
	// Whole reports whether it has looked since then, and none is missing.
	Whole() bool
}

// Run watches and retires disks until ctx ends. It returns nil.
func (s *Set) Run(ctx context.Context, r Repairer) error {
	var wg sync.WaitGroup
	for _, m := range s.members[1:] {
		wg.Go(func() { s.watch(ctx, m) })
		wg.Go(func() { s.supervise(ctx, m, r) })
	}
	<-ctx.Done()
	wg.Wait()
	return nil
}

// supervise retires a disk if that was asked for, and has its blocks replaced if it fails.
func (s *Set) supervise(ctx context.Context, m *member, r Repairer) {
	copied := map[segment.Name]bool{}
	for m.retiring && m.working() {
		err := s.drain(ctx, m, copied)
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
	r.Recheck()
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

// drain copies a disk's blocks to the others. Each is put at least once, which verifies an existing copy.
func (s *Set) drain(ctx context.Context, m *member, copied map[segment.Name]bool) error {
	if err := s.checkSpace(); err != nil && m.stalled.Load() != nil && m.store.Stats().Blocks > 0 {
		return err // without listing all blocks again
	}
	names, err := m.store.Names(segment.Name{}, math.MaxInt)
	if err != nil {
		return err
	}
	names = slices.DeleteFunc(names, func(n segment.Name) bool { return copied[n] && s.stays(n) })
	for batch := range slices.Chunk(names, movers) {
		if err := errors.Join(ctx.Err(), s.checkSpace()); err != nil {
			return err
		}
		failed := make([]error, len(batch))
		var wg sync.WaitGroup
		for i, name := range batch {
			wg.Go(func() { failed[i] = s.move(m, name) })
		}
		wg.Wait()
		for i, name := range batch {
			if failed[i] != nil {
				return failed[i]
			}
			copied[name] = true
		}
		m.stalled.Store(nil)
	}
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
	data, err := s.get(m, (*segment.Store).Get, name, nil)
	switch {
	case errs.Has(err, errs.NotFound), errs.Has(err, errs.Corrupt): // collected, or counted as damage
		return nil
	case err != nil:
		return err
	case int(m.store.Size(name)) < len(data):
		return s.PutPacked(name, data)
	}
	return s.Put(name, data)
}

// finish takes a drained disk out. The lock keeps a sweep from dropping a copy that was just counted.
func (s *Set) finish(m *member) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	names, err := m.store.Names(segment.Name{}, math.MaxInt)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(names, func(n segment.Name) bool { return !s.stays(n) }) {
		return errors.New("some blocks must be copied again")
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
		return errors.Join(m.store.Close(), erase(s.cfg.FS, m.path, s.cfg.Owner))
	})
	m.retired.Store(true)
	s.cfg.Log.Info("data disk retired", "disk", m.path, "err", err)
}
