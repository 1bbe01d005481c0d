package segment

import (
	"encoding/binary"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/indexdb"
)

// The first byte of a key in the database.
const (
	keyName       = 'n' // and a block's name: its entry
	keyCheckpoint = 's' // the checkpoint
	keyPage       = 'u' // and a page's ID: the usage of its segments
)

const (
	entrySize = 16   // bytes of an entry in the database
	walkStep  = 4096 // entries that a walk over the index holds in memory at least
)

// entry is where a block lies. The zero entry means that there is no such block.
type entry struct {
	segment uint32
	off     uint32 // of the record's header
	len     payload
	crc     uint32 // of the payload
}

func (e entry) exists() bool { return e.segment != 0 }

// span is the bytes that the block takes in its segment.
func (e entry) span() int64 { return e.len.span() }

// position orders records by the time of their writing.
func (e entry) position() uint64 { return uint64(e.segment)<<32 | uint64(e.off) }

func (e entry) encode(b *[entrySize]byte) []byte {
	for i, v := range [...]uint32{e.segment, e.off, uint32(e.len), e.crc} {
		binary.LittleEndian.PutUint32(b[4*i:], v)
	}
	return b[:]
}

func decodeEntry(b []byte) (entry, bool) {
	if len(b) != entrySize {
		return entry{}, false
	}
	le := binary.LittleEndian
	e := entry{le.Uint32(b), le.Uint32(b[4:]), payload(le.Uint32(b[8:])), le.Uint32(b[12:])}
	return e, e.exists() && e.len.valid()
}

// place is a block and where it lies.
type place struct {
	name Name
	at   entry
}

func comparePlaces(a, b place) int { return Compare(a.name, b.name) }

// index maps names to entries. The changes since the last checkpoint are in memory, and hide what the database says.
// Store.mu guards it.
type index struct {
	db         *indexdb.DB    // nil while the store is small
	recent     map[Name]entry // with the zero entry for a removed block
	saving     map[Name]entry // the former recent, which a checkpoint is writing; it does not change
	generation uint64         // grows when changes leave the memory, which invalidates all hints
	blocks     int
	bytes      int64          // of their payloads
	kinds      []erasure.Kind // of the shards that it has ever had; replaced, never changed
}

// hint is what the database said about a name. It lets a caller read the disk before it takes Store.mu.
type hint struct {
	at         entry
	generation uint64 // 0: there is no hint
	err        error
}

// inMemory returns a name's entry if the database is not needed for that.
func (x *index) inMemory(name Name) (entry, bool) {
	e, ok := x.recent[name]
	if !ok {
		e, ok = x.saving[name]
	}
	return e, ok || x.db == nil
}

// get returns a name's entry. It reads the database only if the hint is outdated.
func (x *index) get(name Name, h hint) (entry, error) {
	if e, ok := x.inMemory(name); ok {
		return e, nil
	}
	if h.generation == x.generation {
		return h.at, h.err
	}
	return readEntry(x.db, name)
}

func nameKey(name Name) []byte { return append([]byte{keyName}, name[:]...) }

func readEntry(db *indexdb.DB, name Name) (entry, error) {
	var b [entrySize]byte
	found, err := db.Get(nameKey(name), b[:])
	if err != nil || !found {
		return entry{}, indexFailure(err)
	}
	e, ok := decodeEntry(b[:])
	if !ok {
		return entry{}, indexFailure(errInvalidValue)
	}
	return e, nil
}

var errInvalidValue = errs.E(errs.Corrupt, "read index", "", "invalid value")

// indexError is a failure of the index, and not of the store's disk.
type indexError struct{ cause error }

// Error hides the cause's class, which callers would take for the state of a block.
func (e indexError) Error() string { return e.cause.Error() }

func (e indexError) Is(target error) bool { return target == ErrUnready }

// indexFailure gives an error of the database the class Unavailable.
func indexFailure(err error) error {
	if err == nil {
		return nil
	}
	return &errs.Error{Class: errs.Unavailable, Err: indexError{err}}
}

// peek looks a name up. mu is not held, and the result may be outdated by the time that it is.
func (s *Store) peek(name Name) hint {
	s.mu.RLock()
	err, db, h := s.usable(), s.index.db, hint{generation: s.index.generation}
	e, known := s.index.inMemory(name)
	s.mu.RUnlock()
	switch {
	case err != nil:
		return hint{err: err}
	case known:
		h.at = e
	default:
		h.at, h.err = readEntry(db, name)
	}
	return h
}

// current returns a name's entry. mu is held.
func (s *Store) current(name Name, h hint) (entry, error) {
	if err := s.usable(); err != nil {
		return entry{}, err
	}
	return s.index.get(name, h)
}

// enter makes the index say that a block lies at e and no longer at old. Either may be zero. mu is held.
func (s *Store) enter(name Name, old, e entry) {
	if old.exists() {
		s.count(old, -1)
	}
	if e.exists() {
		s.count(e, 1)
		s.noteKind(name)
	}
	if e.exists() || s.index.db != nil {
		s.index.recent[name] = e
	} else {
		delete(s.index.recent, name)
	}
}

// count adds an entry to the totals, or subtracts it if sign is -1. mu is held.
func (s *Store) count(e entry, sign int64) {
	s.usage.update(e.segment, func(u *usage) { u.live += uint32(sign * e.span()) })
	s.index.blocks += int(sign)
	s.index.bytes += sign * int64(e.len.bytes())
}

func (s *Store) noteKind(name Name) {
	if k := erasure.KindOf(name); k.Form != 0 && !slices.Contains(s.index.kinds, k) {
		s.index.kinds = append(slices.Clip(s.index.kinds), k)
	}
}

// scanEntries returns the database's first limit entries from a name on.
func scanEntries(db *indexdb.DB, from Name, limit int) (out []place, err error) {
	valid := true
	err = db.Scan(nameKey(from), []byte{keyName + 1}, func(key, value []byte) bool {
		e, ok := decodeEntry(value)
		if valid = ok && len(key) == 1+len(Name{}); valid {
			out = append(out, place{Name(key[1:]), e})
		}
		return valid && len(out) < limit
	})
	if err == nil && !valid {
		err = errInvalidValue
	}
	return out, indexFailure(err)
}

// entries returns the first limit blocks from a name on.
func (s *Store) entries(from Name, limit int) (out []place, err error) {
	for more := true; more && len(out) < limit; {
		s.mu.RLock()
		err, db, generation := s.usable(), s.index.db, s.index.generation
		s.mu.RUnlock()
		var stored []place
		if err == nil && db != nil {
			stored, err = scanEntries(db, from, limit)
		}
		if err != nil {
			return nil, err
		}
		var last *Name // of the range that stored covers
		if len(stored) == limit {
			last = &stored[limit-1].name
		}
		s.mu.RLock()
		if s.index.generation != generation {
			s.mu.RUnlock()
			continue
		}
		out = append(out, s.index.overlay(stored, from, last, limit)...)
		s.mu.RUnlock()
		if more = last != nil; more {
			from, more = After(*last)
		}
	}
	return out[:min(len(out), limit)], nil
}

// overlay applies the changes in memory to the stored entries from from to last, which is nil for no bound. It
// returns the first limit of them.
func (x *index) overlay(stored []place, from Name, last *Name, limit int) (out []place) {
	for _, p := range stored {
		if _, changed := x.inMemory(p.name); !changed {
			out = append(out, p)
		}
	}
	trim := func() {
		slices.SortFunc(out, comparePlaces)
		if len(out) > limit {
			out, last = out[:limit], new(out[limit-1].name)
		}
	}
	add := func(name Name, e entry) {
		if e.exists() && Compare(name, from) >= 0 && (last == nil || Compare(name, *last) <= 0) {
			if out = append(out, place{name, e}); len(out)/2 > limit {
				trim()
			}
		}
	}
	for name, e := range x.recent {
		add(name, e)
	}
	for name, e := range x.saving {
		if _, newer := x.recent[name]; !newer {
			add(name, e)
		}
	}
	trim()
	return out
}

// walk calls f for all blocks, some at a time and without a lock, until it returns an error.
func (s *Store) walk(f func([]place) error) error {
	for from, more := (Name{}), true; more; {
		s.mu.RLock()
		limit := max(walkStep, len(s.index.recent)/8) // each step visits all of recent
		s.mu.RUnlock()
		places, err := s.entries(from, limit)
		if err != nil || len(places) == 0 {
			return err
		}
		from, more = After(places[len(places)-1].name)
		more = more && len(places) == limit
		if err := f(places); err != nil {
			return err
		}
	}
	return nil
}

// namePart makes places, which are sorted, a part of a commit.
func namePart(places []place) indexdb.Part {
	return func(yield func(key, value []byte) bool) {
		key, buf := nameKey(Name{}), new([entrySize]byte)
		for i := range places {
			var value []byte
			if places[i].at.exists() {
				value = places[i].at.encode(buf)
			}
			if copy(key[1:], places[i].name[:]); !yield(key, value) {
				return
			}
		}
	}
}
