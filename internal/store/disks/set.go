package disks

import (
	"cmp"
	"errors"
	"hash/maphash"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/segment"
)

// The primary disk's headroom is a quarter of its size. Blocks go there only when all other disks are full.
const (
	minHeadroom = 256 << 20 // bytes; more than disk-low asks of a small disk
	maxHeadroom = 2 << 30   // bytes; twice what disk-low asks of a large disk
)

// Set is a node's block store. Its methods are those of segment.Store, and may be called concurrently.
type Set struct {
	cfg     Config
	primary *segment.Store
	members []*member // the primary disk first; fixed after Open
	unknown []string  // paths of Config.Retire that are not in the manifest

	retirements atomic.Uint64

	mu    sync.Mutex // held while blocks are dropped or a disk is retired
	known manifest
}

// buffers hold blocks for calls that may be abandoned. They are reused only after a success.
var buffers = sync.Pool{New: func() any { return new([segment.MaxData]byte) }}

var seed = maphash.MakeSeed()

func (s *Set) single() bool { return len(s.members) == 1 }

// Has reports whether a working disk has the block.
func (s *Set) Has(name segment.Name) bool {
	return slices.ContainsFunc(s.members, func(m *member) bool { return m.has(name) })
}

// Lookup is Has for a caller that would report a loss or give up a claim. Has is also false while a disk's index
// cannot answer; Lookup then fails with class Unavailable.
func (s *Set) Lookup(name segment.Name) (bool, error) {
	var unknown error
	for _, m := range s.members {
		if !m.working() {
			continue
		}
		if has, err := m.store.Lookup(name); has {
			return true, nil
		} else if err != nil && m.working() {
			unknown = err
		}
	}
	return false, unknown
}

// Names returns the first limit names on the working disks that are not less than from, in ascending order.
func (s *Set) Names(from segment.Name, limit int) ([]segment.Name, error) {
	var all []segment.Name
	for _, m := range s.members {
		if !m.working() {
			continue
		}
		names, err := m.store.Names(from, limit)
		if err != nil && m.working() {
			return nil, err
		}
		all = append(all, names...)
	}
	slices.SortFunc(all, segment.Compare)
	all = slices.Compact(all)
	return all[:min(limit, len(all))], nil
}

// Kinds returns the kinds of shards that the disks may have. It does no I/O, and includes a shard's kind before its
// put returns. The caller must not change the slice.
func (s *Set) Kinds() []erasure.Kind {
	kinds := s.primary.Kinds()
	for _, m := range s.members[1:] {
		if m.store == nil {
			continue
		}
		for _, k := range m.store.Kinds() {
			if !slices.Contains(kinds, k) {
				kinds = append(slices.Clip(kinds), k)
			}
		}
	}
	return kinds
}

// Claim is Has, and keeps the block from the sweep under way.
func (s *Set) Claim(name segment.Name) bool {
	return slices.ContainsFunc(s.members, func(m *member) bool { return m.working() && m.store.Claim(name) })
}

// Size returns the stored length of a block, or 0.
func (s *Set) Size(name segment.Name) uint32 {
	for _, m := range s.members {
		if m.working() {
			if n := m.store.Size(name); n > 0 {
				return n
			}
		}
	}
	return 0
}

// Forget drops a block that the caller has found to be wrong.
func (s *Set) Forget(name segment.Name) {
	for _, m := range s.members {
		if m.working() {
			m.store.Forget(name)
		}
	}
}

// Replace puts data in place of a block that is wrong despite its checksum. It writes to each disk that has the
// block, because only a later record there keeps the wrong one from returning at the next Open.
func (s *Set) Replace(name segment.Name, data []byte) error {
	if err := s.Ready(); err != nil {
		return err
	}
	for _, m := range s.members {
		if m.has(name) {
			m.store.Forget(name)
			if err := m.do(s.cfg.hangAfter, func() error { return m.store.Put(name, data) }); err != nil {
				return err
			}
		}
	}
	return s.Put(name, data) // in case no disk had it
}

// Get returns a block, in buf if it fits.
func (s *Set) Get(name segment.Name, buf []byte) ([]byte, error) {
	return s.read(name, func(m *member) ([]byte, error) { return s.get(m, (*segment.Store).Get, name, buf) })
}

// GetUnverified is Get without the checksum.
func (s *Set) GetUnverified(name segment.Name, buf []byte) ([]byte, error) {
	return s.read(name, func(m *member) ([]byte, error) { return s.get(m, (*segment.Store).GetUnverified, name, buf) })
}

// Check verifies a block, bypassing the page cache.
func (s *Set) Check(name segment.Name, is func(segment.Name, []byte) bool) error {
	_, err := s.read(name, func(m *member) ([]byte, error) {
		return nil, m.do(s.cfg.hangAfter, func() error { return m.store.Check(name, is) })
	})
	return err
}

// read tries f on each disk that has the block.
func (s *Set) read(name segment.Name, f func(*member) ([]byte, error)) ([]byte, error) {
	if s.single() {
		return f(s.members[0])
	}
	before := s.retirements.Load()
	var failed, unknown error
	for _, m := range s.members {
		if !m.working() {
			continue
		}
		if has, err := m.store.Lookup(name); !has {
			unknown = cmp.Or(unknown, err)
			continue
		}
		data, err := f(m)
		if err == nil {
			return data, nil
		}
		if !errs.Has(err, errs.NotFound) { // else it has just been dropped, or moved
			failed = err
			m.doubt()
		}
	}
	switch {
	case s.retirements.Load() != before: // the block may have moved to a disk that was already asked
		return s.read(name, f)
	case unknown != nil || failed != nil:
		return nil, cmp.Or(unknown, failed)
	}
	return f(s.members[0]) // for its error
}

func (s *Set) get(m *member, get func(*segment.Store, segment.Name, []byte) ([]byte, error), name segment.Name, buf []byte) ([]byte, error) {
	m.uses.Add(1)
	if m.primary {
		return get(m.store, name, buf)
	}
	own := buffers.Get().(*[segment.MaxData]byte)
	data, err := call(m, s.cfg.hangAfter, func() ([]byte, error) { return get(m.store, name, own[:]) })
	if err != nil {
		return nil, err
	}
	defer buffers.Put(own)
	return append(buf[:0], data...), nil
}

// Put stores a block durably on one disk. It fails only if no disk takes it.
func (s *Set) Put(name segment.Name, data []byte) error {
	return s.write((*segment.Store).Put, name, data)
}

// PutPacked is Put with compression.
func (s *Set) PutPacked(name segment.Name, data []byte) error {
	return s.write((*segment.Store).PutPacked, name, data)
}

type putFunc func(*segment.Store, segment.Name, []byte) error

func (s *Set) write(put putFunc, name segment.Name, data []byte) error {
	if s.single() {
		s.members[0].uses.Add(1)
		return put(s.primary, name, data)
	}
	var failed error
	for _, m := range s.order(name) {
		if m.primary && errors.Is(failed, segment.ErrUnready) && s.primarySpace() < 0 {
			continue // its headroom is only for when the others are full
		}
		var err error
		m.uses.Add(1)
		if m.primary {
			err = put(m.store, name, data)
		} else {
			err = s.putExtra(m, put, name, data)
		}
		if err == nil {
			return nil
		}
		if !errors.Is(failed, segment.ErrUnready) && (failed == nil || m.primary || errors.Is(err, segment.ErrUnready)) {
			failed = err // a writer waits for a disk that is not ready
		}
	}
	return failed
}

func (s *Set) putExtra(m *member, put putFunc, name segment.Name, data []byte) error {
	own := buffers.Get().(*[segment.MaxData]byte)
	copied := append(own[:0], data...)
	err := m.do(s.cfg.hangAfter, func() error {
		if err := put(m.store, name, copied); err != nil {
			return err
		}
		return m.measure(s.cfg.FS)
	})
	if err == nil {
		buffers.Put(own)
	} else if broken(err) {
		m.takeOut(err)
	}
	return err
}

// primarySpace returns the primary disk's free bytes beyond its headroom, which may be negative.
func (s *Set) primarySpace() int64 {
	m := s.members[0]
	_ = m.measure(s.cfg.FS) // a put reports the failure
	return m.free.Load() - min(max(m.size.Load()/4, minHeadroom), maxHeadroom)
}

// order ranks the disks for a block: one that has it, then by rendezvous hashing weighted by free space.
// Concurrent puts of a block therefore nearly always choose the same disk.
func (s *Set) order(name segment.Name) []*member {
	type key struct {
		name segment.Name
		disk int
	}
	var out []*member
	score := map[*member]float64{}
	for i, m := range s.members {
		if !m.writable() {
			continue
		}
		free := m.free.Load()
		if m.primary {
			free = s.primarySpace()
		}
		uniform := (float64(maphash.Comparable(seed, key{name, i})>>12) + 0.5) / (1 << 52)
		score[m] = float64(free) / -math.Log(uniform)
		if m.store.Has(name) {
			score[m] = math.Inf(1)
		}
		out = append(out, m)
	}
	if s.cfg.ExtraOnly && len(out) > 1 {
		out = out[1:]
	}
	slices.SortFunc(out, func(a, b *member) int { return cmp.Compare(score[b], score[a]) })
	return out
}

// getQuietly is get for the Set's own work, of which repair does not hear. If it loses a block, the store says so.
func (s *Set) getQuietly(m *member, name segment.Name) ([]byte, error) {
	data, err := s.get(m, (*segment.Store).Get, name, nil)
	if errs.Has(err, errs.Corrupt) || errs.Has(err, errs.IO) {
		_ = m.do(s.cfg.hangAfter, func() error { m.store.Alter(); return nil }) // repair hears of a disk that is out anyway
	}
	return data, err
}
