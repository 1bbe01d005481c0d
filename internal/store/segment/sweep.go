package segment

import "slices"

// Sweep finds the blocks that nobody needs. While it is under way the store
// notes which blocks are put, so that none of them goes: a name in memory for each,
// until End or the next Sweep.
type Sweep struct {
	store   *Store
	kept    map[Name]struct{} // put or claimed since it began; Store.mu guards it
	dropped bool              // likewise
}

// sweepStep is how many blocks are dropped under one lock.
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

// Claim is Has, and keeps the block from the sweep under way, even if the index cannot answer.
func (s *Store) Claim(name Name) bool {
	h := s.peek(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	e, err := s.current(name, h)
	if e.exists() || err != nil {
		s.protect(name)
	}
	return e.exists()
}

// protect keeps a block from the sweep under way. mu is held.
func (s *Store) protect(name Name) {
	if s.sweep != nil {
		s.sweep.kept[name] = struct{}{}
	}
}

// DropNames forgets those of the blocks that were neither put nor claimed since the sweep began, and returns how many
// blocks and bytes went. The sweep continues. One that has ended or was replaced drops nothing.
func (w *Sweep) DropNames(names []Name) (blocks int, bytes int64, err error) {
	return w.store.drop(names, func(name Name) bool {
		may := w.mayDrop(name)
		w.dropped = w.dropped || may
		return may
	})
}

// Discard forgets blocks whatever a sweep says, for a caller that has stored them elsewhere.
func (s *Store) Discard(names []Name) error {
	_, _, err := s.drop(names, func(Name) bool { return true })
	return err
}

// drop forgets the blocks for which may, which is called with mu held, returns true.
func (s *Store) drop(names []Name, may func(Name) bool) (blocks int, bytes int64, err error) {
	hints := make([]hint, min(len(names), sweepStep))
	for step := range slices.Chunk(names, sweepStep) {
		for i, name := range step {
			hints[i] = s.peek(name)
		}
		s.mu.Lock()
		for i, name := range step {
			var e entry
			if e, err = s.current(name, hints[i]); err != nil {
				break
			} else if e.exists() && may(name) {
				s.enter(name, e, entry{})
				blocks, bytes = blocks+1, bytes+int64(e.len.bytes())
			}
		}
		s.mu.Unlock()
		if err != nil {
			break
		}
		s.checkpointIfDue() // not in the background, where drops could outrun it
	}
	return blocks, bytes, err
}

// End ends the sweep, so that the store stops noting puts.
func (w *Sweep) End() {
	s := w.store
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sweep == w {
		s.sweep = nil
	}
	if w.dropped && s.index.db != nil { // or a crash would bring the blocks back
		w.dropped, s.unsaved = false, s.cfg.checkpointBytes
		s.checkpointSoon()
	}
}

// mayDrop reports whether the sweep is under way and the block was neither put
// nor claimed in it. mu is held.
func (w *Sweep) mayDrop(name Name) bool {
	_, kept := w.kept[name]
	return !kept && w.store.sweep == w
}
