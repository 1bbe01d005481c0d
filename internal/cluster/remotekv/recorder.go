package remotekv

import (
	"bytes"
	"cmp"
	"errors"
	"hash/maphash"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// recordBytes bounds the memory of a Recorder. It is enough for the metadata of about 100,000 files.
	recordBytes = 64 << 20
	// questionBytes is what a recorded read costs in memory besides its keys.
	questionBytes = 96
)

// questionKind says what a read asks for.
type questionKind uint8

const (
	exactKey questionKind = iota // lo
	firstKey                     // in [lo, hi)
	lastKey
)

// question is one read. It depends on no earlier one, so any snapshot can answer it.
type question struct {
	kind   questionKind
	lo, hi string
}

// pair is the answer to a question. Its key is nil if there is none.
type pair struct{ key, value []byte }

func (q question) ask(r pebble.Reader) (pair, error) {
	lo := []byte(q.lo)
	if q.kind == exactKey {
		value, closer, err := r.Get(lo)
		if errors.Is(err, pebble.ErrNotFound) {
			return pair{}, nil
		} else if err != nil {
			return pair{}, err
		}
		p := pair{lo, bytes.Clone(value)}
		return p, closer.Close()
	}
	var hi []byte
	if q.hi != "" {
		hi = []byte(q.hi)
	}
	c, err := kv.Range(r, lo, hi)
	if err != nil {
		return pair{}, err
	}
	defer c.Close() // c.Error reports the same error
	if q.kind == firstKey && !c.First() || q.kind == lastKey && !c.SeekLT(hi) {
		return pair{}, c.Error()
	}
	value, err := c.ValueAndErr()
	return pair{bytes.Clone(c.Key()), bytes.Clone(value)}, err
}

// Recorder is a pebble.Reader and a kv.Ranger that remembers a hash of each answer. If another snapshot gives the same
// answers, all reads so far might as well have come from that one. It is safe for concurrent use.
type Recorder struct {
	noIterators
	through func(read func(pebble.Reader) error) error
	seed    maphash.Seed
	limit   int

	mu    sync.Mutex
	seen  map[question]uint64 // nil beyond the limit
	bytes int
}

// NewRecorder returns a recorder that has through run each read. That may repeat a failed read, and may change to a
// snapshot that Matches while no other read is running.
func NewRecorder(through func(read func(pebble.Reader) error) error) *Recorder {
	return &Recorder{through: through, seed: maphash.MakeSeed(), limit: recordBytes, seen: map[question]uint64{}}
}

func (r *Recorder) hash(p pair) uint64 {
	return maphash.Comparable(r.seed, [2]uint64{maphash.Bytes(r.seed, p.key), maphash.Bytes(r.seed, p.value)})
}

func (r *Recorder) read(q question) (p pair, _ error) {
	err := r.through(func(snapshot pebble.Reader) (err error) {
		if p, err = q.ask(snapshot); err == nil {
			r.record(q, r.hash(p))
		}
		return err
	})
	return p, err
}

func (r *Recorder) record(q question, hash uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, known := r.seen[q]; known || r.seen == nil {
		return
	}
	r.seen[q] = hash
	if r.bytes += questionBytes + len(q.lo) + len(q.hi); r.bytes > r.limit {
		r.seen = nil
	}
}

// Matches reports whether a snapshot gives the same answer to every read so far. It says no if those were too many to
// remember. It calls step before each read, and stops if that fails.
func (r *Recorder) Matches(snapshot pebble.Reader, step func() error) (bool, error) {
	r.mu.Lock()
	seen := maps.Clone(r.seen)
	r.mu.Unlock()
	inOrder := func(a, b question) int { return strings.Compare(a.lo, b.lo) } // so that pages are read ahead
	for _, q := range slices.SortedFunc(maps.Keys(seen), inOrder) {
		if err := step(); err != nil {
			return false, err
		}
		if p, err := q.ask(snapshot); err != nil || r.hash(p) != seen[q] {
			return false, err
		}
	}
	return seen != nil, nil
}

// Get implements pebble.Reader.
func (r *Recorder) Get(key []byte) ([]byte, io.Closer, error) {
	p, err := r.read(question{kind: exactKey, lo: string(key)})
	if err != nil || p.key == nil {
		return nil, nil, cmp.Or(err, pebble.ErrNotFound)
	}
	return p.value, io.NopCloser(nil), nil
}

// Close does nothing, because the recorder owns no snapshot.
func (*Recorder) Close() error { return nil }

// Range implements kv.Ranger.
func (r *Recorder) Range(lo, hi []byte) (kv.Cursor, error) {
	return &recordedCursor{r: r, lo: string(lo), hi: string(hi)}, nil
}

// recordedCursor is a kv.Cursor that asks a question for each move. An empty hi means no limit.
type recordedCursor struct {
	r      *Recorder
	lo, hi string
	at     pair
	before bool // SeekLT has found nothing, so Next goes to the first key
	err    error
}

func (c *recordedCursor) SetBounds(lo, hi []byte) {
	c.lo, c.hi, c.at, c.before = string(lo), string(hi), pair{}, false
}

func (c *recordedCursor) seek(kind questionKind, lo, hi string) bool {
	if c.at = (pair{}); c.err == nil && (hi == "" || lo < hi) {
		if c.at, c.err = c.r.read(question{kind, lo, hi}); c.err != nil {
			c.at = pair{}
		}
	}
	c.before = kind == lastKey && !c.Valid()
	return c.Valid()
}

func (c *recordedCursor) First() bool { return c.seek(firstKey, c.lo, c.hi) }

func (c *recordedCursor) SeekGE(key []byte) bool {
	return c.seek(firstKey, max(c.lo, string(key)), c.hi)
}

func (c *recordedCursor) SeekLT(key []byte) bool {
	if c.hi != "" && c.hi < string(key) {
		return c.seek(lastKey, c.lo, c.hi)
	}
	return c.seek(lastKey, c.lo, string(key))
}

func (c *recordedCursor) Next() bool {
	if !c.Valid() {
		return c.before && c.First()
	}
	return c.seek(firstKey, string(c.at.key)+"\x00", c.hi)
}

func (c *recordedCursor) Valid() bool                  { return c.at.key != nil }
func (c *recordedCursor) Key() []byte                  { return c.at.key }
func (c *recordedCursor) ValueAndErr() ([]byte, error) { return c.at.value, nil }
func (c *recordedCursor) Error() error                 { return c.err }
func (c *recordedCursor) Close() error                 { return c.err }
