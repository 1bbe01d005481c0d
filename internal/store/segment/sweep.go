package segment

import "github.com/unum-os/unum/internal/base/errs"

// Sweep finds the blocks that nobody needs. While it is under way the store
// notes which blocks are put, so that none of them goes: a name in memory for each,
// until Drop or the next Sweep.
type Sweep struct {
	store *Store
	kept  map[Name]struct{} // put or claimed since it began; Store.mu guards it
}

// sweepStep is how many blocks Drop looks at between two locks.
const sweepStep = 1000

// Sweep begins a sweep for blocks that nobody needs: from here on the store notes
// which blocks are put, also those that it has already. There is one at a time; a
// second Sweep replaces the first.
func (s *Store) Sweep() *Sweep {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sweep = &Sweep{store: s, kept: map[Name]struct{}{}}
	return s.sweep
}

// Claim reports whether the store has the block, and keeps it from the sweep
// under way.
func (s *Store) Claim(name Name) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.claim(name)
}

// claim is Claim with mu held: that the block is there and that it is to stay are
// one step.
func (s *Store) claim(name Name) bool {
	_, ok := s.index[name]
	if ok && s.sweep != nil {
		s.sweep.kept[name] = struct{}{}
	}
	return ok
}

// Drop forgets every block that was there when the sweep began, was neither put
// nor claimed since, and of which needed returns false. It returns how many
// blocks and bytes went. After it the sweep is over. A sweep that was replaced
// drops nothing. needed is called without a lock. What was forgotten may be back
// when the store is opened again: the next sweep finds it.
func (w *Sweep) Drop(needed func(Name) bool) (blocks int, bytes int64) {
	s := w.store
	step := make([]Name, 0, sweepStep)
	drop := func() {
		useless := step[:0]
		for _, name := range step {
			if !needed(name) {
				useless = append(useless, name)
			}
		}
		n, size, _ := w.DropNames(useless) // a closed store drops nothing
		blocks, bytes = blocks+n, bytes+size
		step = step[:0]
	}

	s.mu.RLock()
	for name := range s.index { // a map may change between two steps of a range
		if s.sweep != w {
			break
		}
		if !w.mayDrop(name) {
			continue
		}
		if step = append(step, name); len(step) == sweepStep {
			s.mu.RUnlock()
			drop()
			s.mu.RLock()
		}
	}
	s.mu.RUnlock()
	drop()
	w.End()
	return blocks, bytes
}

// DropNames forgets those of the blocks that were neither put nor claimed since the sweep began, and returns how many
// blocks and bytes went. The sweep continues. One that has ended or was replaced drops nothing.
func (w *Sweep) DropNames(names []Name) (blocks int, bytes int64, err error) {
	s := w.store
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return 0, 0, errs.E(errs.Unavailable, "drop blocks", s.dir, "the store is closed")
	}
	for _, name := range names {
		if e, ok := s.index[name]; ok && w.mayDrop(name) {
			s.remove(name, e)
			blocks++
			bytes += int64(e.len.bytes())
		}
	}
	return blocks, bytes, nil
}

// End ends the sweep, so that the store stops noting puts.
func (w *Sweep) End() {
	s := w.store
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sweep == w {
		s.sweep = nil
	}
}

// mayDrop reports whether the sweep is under way and the block was neither put
// nor claimed in it. mu is held.
func (w *Sweep) mayDrop(name Name) bool {
	_, kept := w.kept[name]
	return !kept && w.store.sweep == w
}
