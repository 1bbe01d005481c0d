package meta

import (
	"fmt"
	"hash/maphash"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// setSum compares two sets of keys and values in any order and constant memory: one is added and the other subtracted.
// The seed is random, so different sets pass as equal with a probability of 2^-64.
type setSum struct {
	seed maphash.Seed
	sum  uint64
}

func (s *setSum) hash(key, value []byte) uint64 {
	return maphash.Comparable(s.seed, [2]uint64{maphash.Bytes(s.seed, key), maphash.Bytes(s.seed, value)})
}

// expect adds a key that must be stored. A nil key is none.
func (s *setSum) expect(key, value []byte) {
	if key != nil {
		s.sum += s.hash(key, value)
	}
}

func (s *setSum) found(key, value []byte) { s.sum -= s.hash(key, value) }

// family calls f with the whole keys of a family.
func (c *checker) family(tag byte, f func(key, value []byte)) {
	key := c.s.Key(tag)
	head := len(key)
	c.s.Scan(key[:head:head], kv.After(key), func(k, v []byte) bool {
		key = append(key[:head], k...)
		f(key, v)
		return c.next()
	})
}

func (c *checker) sayOfIndex(format string, args ...any) {
	if !c.stop {
		c.found(Flaw{What: "has a wrong index: " + fmt.Sprintf(format, args...), Index: true})
	}
}

// index compares a complete index with the keys from which it is derived.
func (c *checker) index() {
	var state indexState
	if !c.s.Load(c.s.Key(tagIndex), &state) || !state.complete() {
		return
	}
	c.references(&state)
	if !c.flawed { // otherwise the files are no measure
		c.ownerUsage()
	}
}

func (c *checker) references(state *indexState) {
	s := &c.s
	refs, lists, versions := setSum{seed: c.seed}, setSum{seed: c.seed}, setSum{seed: c.seed}
	var counts snapshotCounts
	for _, tag := range sourceTags[1:] {
		c.family(tag, func(key, value []byte) {
			source := key[len(s.Prefix):]
			versions.expect(s.versionOf(source), nil)
			if name, entry := s.nameOfSnapshot(source, value); name != nil {
				versions.expect(name, entry)
				counts.countSnapshot(entry, +1)
			}
			if isSource(source) {
				if r, holds, _ := referenceOf(source, value); holds {
					refs.expect(s.blockKey(&r.name, source), r.value())
				}
			}
		})
	}
	var name ids.BlockName
	var record blockRecord // of name, less the references that were found
	totals, wrong := BlockTotals{Freed: state.Freed}, false
	c.family(tagReference, func(key, value []byte) {
		k := key[len(s.Prefix)+1:]
		switch {
		case len(k) == nameLen:
			wrong = wrong || record.References != 0
			name, record = ids.BlockName(k), blockRecord{}
			wrong = wire.Unmarshal(value, &record) != nil || record.References == 0 || wrong
			totals.count(&record, +1)
			lists.expect(s.queuedKey(&name, &record), nil)
			lists.expect(s.sparseKey(&name, &record), nil)
		case len(k) > nameLen:
			from, size := decodeSpan(value)
			wrong = wrong || ids.BlockName(k) != name || from+size > record.Need
			record.References--
			if !state.surplus() || s.holds(k[nameLen:], (*ids.BlockName)(k)) {
				refs.found(key, value)
			}
		default:
			wrong = true
		}
	})
	c.family(tagQueued, lists.found)
	c.family(tagSparse, lists.found)
	c.family(tagVersion, versions.found)
	c.family(tagName, versions.found)
	switch {
	case refs.sum != 0:
		c.sayOfIndex("its references to blocks differ from those of the files, snapshots and transactions")
	case wrong || record.References != 0 || totals != state.BlockTotals || lists.sum != 0:
		c.sayOfIndex("its counts of blocks differ from its references")
	case versions.sum != 0 || counts != state.snapshotCounts:
		c.sayOfIndex("its lists of snapshots and of the keys that they preserve are incomplete or outdated")
	}
}

func (c *checker) ownerUsage() {
	sum := setSum{seed: c.seed}
	for uid, u := range c.owners {
		sum.expect(c.s.Key(tagOwner, uint64(uid)), wire.MustMarshal(&u))
	}
	if c.family(tagOwner, sum.found); sum.sum != 0 {
		c.sayOfIndex("its usage of each user differs from the files")
	}
}
