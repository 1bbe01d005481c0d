// Package kv reads and writes the keys of one replicated state machine in Pebble.
//
// A key is the machine's prefix, a tag byte that names a family of keys, and then big-endian numbers or a name.
//
// # Failures
//
// A Store panics if the state cannot be read, decoded or written. A query defers Catch, which turns
// that panic into an error. Applying a command does not: a replica that skipped one would diverge, so it stops.
package kv

import (
	"encoding/binary"
	"encoding/hex"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

// fault is the value of the panics that Catch recovers.
type fault struct{ err *errs.Error }

func (f fault) Error() string { return f.err.Error() }
func (f fault) Unwrap() error { return f.err }

// Raise panics with an error that Catch recovers.
func Raise(err *errs.Error) { panic(fault{err}) }

// Catch turns a panic of Raise into the error of the function that defers it.
func Catch(err *error) {
	switch r := recover().(type) {
	case nil:
	case fault:
		*err = r.err
	default:
		panic(r)
	}
}

// ReadClass returns the class of an error that a reader returned. Unavailable means that another node's state is out
// of reach, so that the query can be repeated.
func ReadClass(err error) errs.Class {
	if pebble.IsCorruptionError(err) {
		return errs.Corrupt
	}
	if e, ok := errors.AsType[*errs.Error](err); ok && (e.Class == errs.Unavailable || e.Class == errs.Corrupt) {
		return e.Class
	}
	return errs.IO
}

// Name identifies a state machine in errors.
type Name string

// Fail raises an error about a key.
func (n Name) Fail(class errs.Class, key []byte, err error) {
	Raise(&errs.Error{Op: string(n), Subject: "key " + hex.EncodeToString(key), Class: class, Err: err})
}

// FailRead raises an error that Pebble returned for a read.
func (n Name) FailRead(key []byte, err error) { n.Fail(ReadClass(err), key, err) }

// Number returns the i-th number of a key in the form that Scan passes.
func (n Name) Number(k []byte, i int) uint64 {
	if len(k) < 8*i+8 {
		n.Fail(errs.Corrupt, k, errors.New("short key"))
	}
	return binary.BigEndian.Uint64(k[8*i:])
}

// After returns the least key greater than every key that begins with prefix.
func After(prefix []byte) []byte {
	k := append([]byte(nil), prefix...)
	for i := len(k) - 1; i >= 0; i-- {
		if k[i]++; k[i] != 0 {
			return k[:i+1]
		}
	}
	return nil
}

// Iterator is a pebble.Iterator, or a merge of several.
type Iterator interface {
	First() bool
	Next() bool
	Key() []byte
	ValueAndErr() ([]byte, error)
	Error() error
	Close() error
}

// Cursor is the part of pebble.Iterator that also works on another node's state.
type Cursor interface {
	Iterator
	Valid() bool
	SeekGE(key []byte) bool
	SeekLT(key []byte) bool
	SetBounds(lo, hi []byte)
}

// Ranger is a pebble.Reader whose NewIter may not work. A reader that wraps another implements it with Range.
type Ranger interface {
	Range(lo, hi []byte) (Cursor, error)
}

// Range returns a cursor over the keys of r in [lo, hi), which the caller closes.
func Range(r pebble.Reader, lo, hi []byte) (Cursor, error) {
	if r, ok := r.(Ranger); ok {
		return r.Range(lo, hi)
	}
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: lo, UpperBound: hi})
	if err != nil {
		return nil, err
	}
	return it, nil
}

// Overlay presents another state than the stored one, such as a snapshot. It raises its errors.
type Overlay interface {
	// Get returns a value that the caller owns.
	Get(key []byte) ([]byte, bool)
	// Iter returns an iterator over [lo, hi), which the caller closes.
	Iter(lo, hi []byte) Iterator
}

// Store accesses the keys that begin with Prefix.
type Store struct {
	Name    Name
	Reader  pebble.Reader
	Writer  pebble.Writer // nil in a query
	Prefix  []byte
	Overlay Overlay // if not nil, it answers Get, Load and Scan
}

// Key builds a key from a tag and numbers.
func (s *Store) Key(tag byte, nums ...uint64) []byte {
	k := make([]byte, 0, len(s.Prefix)+1+8*len(nums)+32) // spare capacity for a name
	k = append(append(k, s.Prefix...), tag)
	for _, n := range nums {
		k = binary.BigEndian.AppendUint64(k, n)
	}
	return k
}

// Get returns a copy of the value of key.
func (s *Store) Get(key []byte) ([]byte, bool) {
	if s.Overlay != nil {
		return s.Overlay.Get(key)
	}
	keysRead.Add(1)
	v, c, err := s.Reader.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, false
	}
	if err != nil {
		s.Name.FailRead(key, err)
	}
	out := append([]byte{}, v...)
	if err := c.Close(); err != nil {
		s.Name.FailRead(key, err)
	}
	return out, true
}

// Has reports whether key is stored. It ignores the overlay.
func (s *Store) Has(key []byte) bool {
	keysRead.Add(1)
	_, c, err := s.Reader.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return false
	}
	if err == nil {
		err = c.Close()
	}
	if err != nil {
		s.Name.FailRead(key, err)
	}
	return true
}

// Load decodes the CBOR value of key into v and reports whether the key exists.
func (s *Store) Load(key []byte, v any) bool {
	b, ok := s.Get(key)
	if ok {
		s.Decode(key, b, v)
	}
	return ok
}

// Decode decodes b, the CBOR value of key, into v.
func (s *Store) Decode(key, b []byte, v any) {
	if err := wire.Unmarshal(b, v); err != nil {
		s.Name.Fail(errs.Corrupt, key, err)
	}
}

// Put sets the value of key.
func (s *Store) Put(key, value []byte) {
	if err := s.Writer.Set(key, value, nil); err != nil {
		s.Name.Fail(errs.IO, key, err)
	}
}

// Erase deletes key.
func (s *Store) Erase(key []byte) {
	if err := s.Writer.Delete(key, nil); err != nil {
		s.Name.Fail(errs.IO, key, err)
	}
}

// EraseRange deletes the keys in [lo, hi) with one range tombstone.
func (s *Store) EraseRange(lo, hi []byte) {
	if err := s.Writer.DeleteRange(lo, hi, nil); err != nil {
		s.Name.Fail(errs.IO, lo, err)
	}
}

// Present returns an iterator over the stored keys in [lo, hi), which the caller closes. It ignores the overlay.
func (s *Store) Present(lo, hi []byte) Cursor {
	it, err := Range(s.Reader, lo, hi)
	if err != nil {
		s.Name.FailRead(lo, err)
	}
	return &countingCursor{Cursor: it}
}

// Scan calls fn with the keys in [lo, hi), without prefix and tag, and their values, in order, until fn
// returns false. The slices are valid during the call. fn may write, but the scan does not see those writes.
func (s *Store) Scan(lo, hi []byte, fn func(k, v []byte) bool) {
	var it Iterator
	if s.Overlay != nil {
		it = s.Overlay.Iter(lo, hi)
	} else {
		it = s.Present(lo, hi)
	}
	defer it.Close() // it.Error reports the same error below
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			s.Name.FailRead(it.Key(), err)
		}
		if !fn(it.Key()[len(s.Prefix)+1:], v) {
			return
		}
	}
	if err := it.Error(); err != nil {
		s.Name.FailRead(lo, err)
	}
}
