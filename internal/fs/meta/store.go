package meta

import (
	"encoding/binary"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// Tags of the key families: see the package comment. They are on disk.
const (
	tagCounters = 'c'
	tagInode    = 'i'
	tagEntry    = 'e'
	tagExtent   = 'x'
	tagXattr    = 'a'
	tagSession  = 's'
	tagDone     = 'd'
	tagKeeper   = 'o'
	tagKept     = 'p'
	tagLocks    = 'l'
	tagLocked   = 'm'
	tagReach    = 'r'
	tagAway     = 'q'
	tagSnapshot = 'v'
	tagPast     = 'k'
	tagRemains  = 'g'
)

// clearOneByOne is how many keys are deleted singly before a range tombstone is
// used: one tombstone costs every later read of its neighbourhood, many single
// ones cost space in the batch.
const clearOneByOne = 64

// fault is what a store panics with when the state cannot be read, decoded or
// written. Views turn it into an error; Apply lets it stop the replica.
type fault struct{ err *errs.Error }

func (f fault) Error() string { return f.err.Error() }
func (f fault) Unwrap() error { return f.err }

func fail(class errs.Class, key []byte, err error) {
	panic(fault{&errs.Error{Op: "volume state", Subject: errsKey(key), Class: class, Err: err}})
}

func errsKey(key []byte) string {
	const hex = "0123456789abcdef"
	out := make([]byte, 0, 2*len(key)+4)
	out = append(out, "key "...)
	for _, c := range key {
		out = append(out, hex[c>>4], hex[c&15])
	}
	return string(out)
}

func readClass(err error) errs.Class {
	if pebble.IsCorruptionError(err) {
		return errs.Corrupt
	}
	return errs.IO
}

// caught turns a fault into an error of the function that defers it.
func caught(err *error) {
	switch r := recover().(type) {
	case nil:
	case fault:
		*err = r.err
	default:
		panic(r)
	}
}

// store reads and writes the keys of one space. w is nil in a View. What a snapshot may
// have is changed through txn's set, save, delete and clear alone.
type store struct {
	r      pebble.Reader
	w      pebble.Writer
	prefix []byte
	volume ids.Volume
	then   *then // reads as it was then; nil: now
}

func newStore(r pebble.Reader, w pebble.Writer, space Space) store {
	v, _ := space.Group().Volume()
	return store{r: r, w: w, prefix: space.Key(), volume: v}
}

// key builds a key of numbers.
func (s *store) key(tag byte, nums ...uint64) []byte {
	k := make([]byte, 0, len(s.prefix)+1+8*len(nums)+32) // room for a name
	k = append(append(k, s.prefix...), tag)
	for _, n := range nums {
		k = binary.BigEndian.AppendUint64(k, n)
	}
	return k
}

// named builds a key of an inode and a name.
func (s *store) named(tag byte, ino ids.Inode, name string) []byte {
	return append(s.key(tag, uint64(ino)), name...)
}

// after returns the least key greater than every key that begins with prefix.
func after(prefix []byte) []byte {
	k := append([]byte(nil), prefix...)
	for i := len(k) - 1; i >= 0; i-- {
		if k[i]++; k[i] != 0 {
			return k[:i+1]
		}
	}
	return nil
}

// get returns a copy of the value of key.
func (s *store) get(key []byte) ([]byte, bool) {
	if s.then != nil {
		return s.then.get(s, key)
	}
	return s.read(key)
}

func (s *store) read(key []byte) ([]byte, bool) {
	v, c, err := s.r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, false
	}
	if err != nil {
		fail(readClass(err), key, err)
	}
	out := append([]byte{}, v...)
	if err := c.Close(); err != nil {
		fail(readClass(err), key, err)
	}
	return out, true
}

// has reports whether there is such a key.
func (s *store) has(key []byte) bool {
	_, c, err := s.r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return false
	}
	if err == nil {
		err = c.Close()
	}
	if err != nil {
		fail(readClass(err), key, err)
	}
	return true
}

// load decodes the CBOR value of key into v and reports whether there is one.
func (s *store) load(key []byte, v any) bool {
	b, ok := s.get(key)
	if ok {
		s.decode(key, b, v)
	}
	return ok
}

func (s *store) decode(key, b []byte, v any) {
	if err := wire.Unmarshal(b, v); err != nil {
		fail(errs.Corrupt, key, err)
	}
}

func (s *store) put(key, value []byte) {
	if err := s.w.Set(key, value, nil); err != nil {
		fail(errs.IO, key, err)
	}
}

func (s *store) erase(key []byte) {
	if err := s.w.Delete(key, nil); err != nil {
		fail(errs.IO, key, err)
	}
}

func (s *store) eraseRange(lo, hi []byte) {
	if err := s.w.DeleteRange(lo, hi, nil); err != nil {
		fail(errs.IO, lo, err)
	}
}

// iterator is a pebble.Iterator or what merges some.
type iterator interface {
	First() bool
	Next() bool
	Key() []byte
	ValueAndErr() ([]byte, error)
	Error() error
	Close() error
}

// iter returns an iterator over [lo, hi), which is to be closed.
func (s *store) iter(lo, hi []byte) iterator {
	if s.then != nil {
		return s.then.iter(s, lo, hi)
	}
	return s.present(lo, hi)
}

func (s *store) present(lo, hi []byte) *pebble.Iterator {
	it, err := s.r.NewIter(&pebble.IterOptions{LowerBound: lo, UpperBound: hi})
	if err != nil {
		fail(readClass(err), lo, err)
	}
	return it
}

// scan calls fn with the keys in [lo, hi), without prefix and tag, and their
// values, in order, until it returns false. fn may write; the scan does not see
// it. The slices are valid during the call.
func (s *store) scan(lo, hi []byte, fn func(k, v []byte) bool) {
	it := s.iter(lo, hi)
	defer it.Close() // an error of the scan is seen below
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			fail(readClass(err), it.Key(), err)
		}
		if !fn(it.Key()[len(s.prefix)+1:], v) {
			return
		}
	}
	if err := it.Error(); err != nil {
		fail(readClass(err), lo, err)
	}
}

// wipe deletes the keys in [lo, hi).
func (s *store) wipe(lo, hi []byte) {
	n := 0
	s.scan(lo, hi, func(k, _ []byte) bool {
		if n++; n > clearOneByOne {
			return false
		}
		s.erase(append(lo[:len(s.prefix)+1:len(s.prefix)+1], k...))
		return true
	})
	if n > clearOneByOne {
		s.eraseRange(lo, hi)
	}
}

// number reads the i-th number of a key as scan gives it.
func number(k []byte, i int) uint64 {
	if len(k) < 8*i+8 {
		fail(errs.Corrupt, k, errors.New("short key"))
	}
	return binary.BigEndian.Uint64(k[8*i:])
}

// inode is the record of an inode.
type inode struct {
	Attr     Attr   `cbor:"1,keyasint"`
	Target   string `cbor:"2,keyasint,omitempty"` // of a symlink
	Linkable bool   `cbor:"3,keyasint,omitempty"` // made by O_TMPFILE and never named
	Xattrs   uint32 `cbor:"4,keyasint,omitempty"` // number of extended attributes
}

// counters is the record of what is counted.
type counters struct {
	Next   ids.Inode `cbor:"1,keyasint"` // next inode number; never reused
	Inodes uint64    `cbor:"2,keyasint"` // root and orphans included
	Bytes  uint64    `cbor:"3,keyasint"` // sum of Attr.Alloc

	Retired bool `cbor:"4,keyasint,omitempty"` // no file can be created any more

	Collections uint64 `cbor:"5,keyasint,omitempty"` // number of the last one: see Command.Collect

	// Newest is the snapshot that keeps what changes; 0: there is none. It has no inode from Below
	// on. Later are those after it that are being dropped.
	Newest  uint64    `cbor:"6,keyasint,omitempty"`
	Below   ids.Inode `cbor:"7,keyasint,omitempty"`
	Later   []uint64  `cbor:"8,keyasint,omitempty"`
	Remains uint64    `cbor:"9,keyasint,omitempty"` // how many inodes are to be taken apart

	Relocations uint64 `cbor:"10,keyasint,omitempty"` // how many Relocate commands were applied
}

// session is the record of an open session.
type session struct {
	Node  ids.Node `cbor:"1,keyasint"`
	Nonce uint64   `cbor:"2,keyasint"`
	Acked uint64   `cbor:"3,keyasint,omitempty"` // results below are forgotten

	// Numbers are reserved for inodes that it makes, and used in order.
	Numbers []numbers `cbor:"4,keyasint,omitempty"`
}

// numbers are those of inodes from First on, below End.
type numbers struct {
	First ids.Inode `cbor:"1,keyasint"`
	End   ids.Inode `cbor:"2,keyasint"`
}

func rootInode(v ids.Volume) inode {
	return inode{Attr: Attr{Ino: v.Root(), Mode: sIFDIR | 0o755, Nlink: 2, Version: 1, Parent: v.Root()}}
}

func (s *store) inode(ino ids.Inode) (inode, bool) {
	var n inode
	if s.load(s.key(tagInode, uint64(ino)), &n) {
		return n, s.then == nil || s.then.has(&n)
	}
	if ino == s.volume.Root() {
		return rootInode(s.volume), true
	}
	return inode{}, false
}

func (s *store) counters() counters {
	c := counters{Next: s.volume.Root() + 1, Inodes: 1}
	s.load(s.key(tagCounters), &c)
	return c
}

// entry looks a name up; no entry has inode 0.
func (s *store) entry(dir ids.Inode, name string) (ids.Inode, uint32) {
	key := s.named(tagEntry, dir, name)
	v, ok := s.get(key)
	if !ok {
		return 0, 0
	}
	return decodeEntry(key, v)
}

func decodeEntry(key, v []byte) (ids.Inode, uint32) {
	if len(v) != 12 {
		fail(errs.Corrupt, key, errors.New("directory entry is not 12 bytes"))
	}
	return ids.Inode(binary.BigEndian.Uint64(v)), binary.BigEndian.Uint32(v[8:])
}

func (t *txn) setEntry(dir ids.Inode, name string, ino ids.Inode, mode uint32) {
	var v [12]byte
	binary.BigEndian.PutUint64(v[:], uint64(ino))
	binary.BigEndian.PutUint32(v[8:], mode&sIFMT)
	t.set(t.store.named(tagEntry, dir, name), v[:])
}

func (s *store) session(id ids.Session) (session, bool) {
	var v session
	ok := s.load(s.key(tagSession, uint64(id)), &v)
	return v, ok
}
