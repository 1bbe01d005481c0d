package meta

import (
	"bytes"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// chainMost is how many snapshots a view looks through one by one. With more it uses the index, which also lists the
// changes before its snapshot.
var chainMost = 16

// then makes a store read the state as it was when a snapshot was taken: what that keeps of a key,
// or the first later one that keeps something of it, or else the present.
type then struct {
	Snapshot
	now   store     // without an overlay
	next  ids.Inode // it has no inode from here on
	chain []uint64  // it and the later ones
	index *history  // instead of a long chain
	err   error     // it cannot be read
}

// then returns the snapshot that s reads, or nil if it reads the present.
func (s *store) then() *then {
	p, _ := s.Overlay.(*then)
	return p
}

// At returns a view of the volume as it was when s was taken: for GetAttr, Look, Lookup, ReadDir,
// Extents, Readlink, GetXattr, ListXattr and Stat; the others show the present. v's reader has to
// give one moment. If s is there no more, all that is read is refused with class NotFound.
func (v View) At(s Snapshot) View {
	v.s.Overlay = nil
	past := &then{Snapshot: s, now: v.s}
	past.err = past.find()
	v.s.Overlay = past
	return v
}

func (p *then) find() (err error) {
	defer kv.Catch(&err)
	s := p.now.snapshot(p.ID)
	if s == nil || s.Dropped {
		return errs.E(errs.NotFound, "snapshot", p.Name, "it was dropped")
	}
	if p.next, p.chain = s.Next, p.now.snapshotIDs(p.ID, math.MaxUint64, chainMost+1); len(p.chain) <= chainMost {
		return nil
	}
	if state := p.now.indexState(); state.complete() {
		p.chain, p.index = nil, new(newHistory(&p.now, &state))
	} else {
		p.chain = p.now.snapshotIDs(p.ID, math.MaxUint64, math.MaxInt)
	}
	return nil
}

// check panics if the snapshot cannot be read; views return that.
func (p *then) check() {
	if p.err != nil {
		kv.Raise(errs.E(errs.ClassOf(p.err), "snapshot", p.Name, "%v", p.err))
	}
}

// has reports whether the snapshot has an inode of which the state had that: an orphan is not in it.
func (p *then) has(n *inode) bool { return n.Attr.Ino < p.next && n.Attr.Nlink > 0 }

// Get implements kv.Overlay.
func (p *then) Get(key []byte) ([]byte, bool) {
	p.check()
	if p.index != nil {
		return p.index.at(key, p.ID)
	}
	for _, id := range p.chain {
		if v, ok := p.now.Get(p.now.kept(id, key)); ok {
			return pastValue(v)
		}
	}
	return p.now.Get(key)
}

// Iter merges what the snapshots keep of [lo, hi) with the present.
func (p *then) Iter(lo, hi []byte) kv.Iterator {
	p.check()
	s := &p.now
	m := &merged{prefix: len(s.Prefix), sources: make([]source, 0, len(p.chain)+1)}
	if p.index != nil {
		m.sources = append(m.sources, source{it: p.index.iterate(lo, hi, p.ID), skip: len(s.Prefix) + 9, past: true})
	}
	for _, id := range p.chain {
		m.sources = append(m.sources, source{it: s.Present(s.kept(id, lo), s.kept(id, hi)), skip: len(s.Prefix) + 9, past: true})
	}
	m.sources = append(m.sources, source{it: s.Present(lo, hi), skip: len(s.Prefix)})
	return m
}

// source is one iterator of merged.
type source struct {
	it    kv.Iterator
	skip  int // bytes before the part of its keys by which they are compared
	past  bool
	valid bool
}

// merged goes over the keys of some iterators: each key once, with the value of the first that has
// it, but for those of which that says that there was none.
type merged struct {
	prefix     int // length of the space's
	sources    []source
	key, value []byte
	err        error
}

func (m *merged) First() bool {
	for i := range m.sources {
		m.sources[i].valid = m.sources[i].it.First()
	}
	return m.Next()
}

func (m *merged) Next() bool {
	for {
		var least []byte
		var from *source
		for i := range m.sources {
			s := &m.sources[i]
			if !s.valid {
				if m.err = s.it.Error(); m.err != nil {
					return false
				}
				continue
			}
			if k := s.it.Key()[s.skip:]; from == nil || bytes.Compare(k, least) < 0 {
				least, from = k, s
			}
		}
		if from == nil {
			return false
		}
		v, err := from.it.ValueAndErr()
		if err != nil {
			m.err = err
			return false
		}
		there := true
		if from.past {
			v, there = pastValue(v)
		}
		m.key = append(m.key[:0], from.it.Key()[:m.prefix]...)
		m.key = append(m.key, least...)
		m.value = append(m.value[:0], v...)
		least = m.key[m.prefix:]
		for i := range m.sources {
			if s := &m.sources[i]; s.valid && bytes.Equal(s.it.Key()[s.skip:], least) {
				s.valid = s.it.Next()
			}
		}
		if there {
			return true
		}
	}
}

func (m *merged) Key() []byte                  { return m.key }
func (m *merged) ValueAndErr() ([]byte, error) { return m.value, m.err }
func (m *merged) Error() error                 { return m.err }

func (m *merged) Close() error {
	var err error
	for i := range m.sources {
		if e := m.sources[i].it.Close(); err == nil {
			err = e
		}
	}
	return err
}

// Changed returns, in order, the inodes that have changed between two snapshots, whichever is the
// older, and perhaps some that were only read; and the number from which on the older one has none. Both
// snapshots have to be there. It costs what has changed, not the volume's size.
func (v View) Changed(a, b Snapshot) (inos []ids.Inode, next ids.Inode, err error) {
	defer kv.Catch(&err)
	v.s.Overlay = nil
	if a.ID > b.ID {
		a, b = b, a
	}
	for _, s := range v.s.snapshots() {
		if s.id < a.ID || s.id >= b.ID {
			continue
		}
		if s.id == a.ID {
			next = s.Next
		}
		lo := v.s.kept(s.id, v.s.Key(tagInode))
		v.s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
			inos = append(inos, inoOf(k[9:])) // behind the snapshot's number and the tag
			return true
		})
	}
	slices.Sort(inos)
	return slices.Compact(inos), next, nil
}
