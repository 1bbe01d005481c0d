package kv

import (
	"bytes"
	"cmp"
	"errors"
	"io"

	"github.com/cockroachdb/pebble/v2"
)

// plainReads is how many point reads a BatchReader makes before iterators pay off.
const plainReads = 32

// BatchReader reads an indexed batch for one command. Pebble's Get opens every table again, so for many reads it
// keeps one iterator per family of keys. It sees all writes to the batch. The database under the batch must not
// change within the prefix.
type BatchReader struct {
	pebble.Reader
	prefix   []byte
	reads    int
	families map[byte]*family
}

type family struct {
	it   *pebble.Iterator
	opts pebble.IterOptions
}

// Close does nothing, because the iterator owns the value that Get has returned.
func (*family) Close() error { return nil }

// NewBatchReader returns a reader for a state machine's keys, which the caller closes. b may also be a snapshot.
func NewBatchReader(b pebble.Reader, prefix []byte) *BatchReader {
	return &BatchReader{Reader: b, prefix: prefix}
}

// Get implements pebble.Reader, except that the value is valid only until the next call.
func (r *BatchReader) Get(key []byte) ([]byte, io.Closer, error) {
	if _, remote := r.Reader.(Ranger); remote {
		return r.Reader.Get(key)
	}
	n := len(r.prefix)
	if r.reads++; r.reads <= plainReads || len(key) <= n || !bytes.HasPrefix(key, r.prefix) {
		return r.Reader.Get(key)
	}
	f := r.families[key[n]]
	if f == nil {
		lo := bytes.Clone(key[:n+1])
		f = &family{opts: pebble.IterOptions{LowerBound: lo, UpperBound: After(lo), UseL6Filters: true}}
		var err error
		if f.it, err = r.NewIter(&f.opts); err != nil {
			return nil, nil, err
		}
		if r.families == nil {
			r.families = map[byte]*family{}
		}
		r.families[key[n]] = f
	}
	f.it.SetOptions(&f.opts)     // reveals the batch's latest writes
	if !f.it.SeekPrefixGE(key) { // for the default comparer, the prefix is the whole key
		return nil, nil, cmp.Or(f.it.Error(), pebble.ErrNotFound)
	}
	v, err := f.it.ValueAndErr()
	return v, f, err
}

// Range implements Ranger.
func (r *BatchReader) Range(lo, hi []byte) (Cursor, error) { return Range(r.Reader, lo, hi) }

// Close releases the iterators, whose errors Get has already returned. The batch stays open.
func (r *BatchReader) Close() (err error) {
	for _, f := range r.families {
		err = errors.Join(err, f.it.Close())
	}
	r.families = nil
	return err
}
