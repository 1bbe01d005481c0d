package placement

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

// Range is the block names from First to Last, both included.
type Range struct{ First, Last [32]byte }

// Contains reports whether a name is in the range.
func (r Range) Contains(name [32]byte) bool {
	return bytes.Compare(r.First[:], name[:]) <= 0 && bytes.Compare(name[:], r.Last[:]) <= 0
}

// Class is all that a map knows about a volume. It places the blocks of volumes of one class alike.
type Class struct {
	Copies     int
	EC         erasure.Layout
	Compressed bool
}

// Class returns a volume's class.
func (m *Map) Class(v ids.Volume) Class {
	return Class{m.Copies(v), m.striped[v].EC, m.striped[v].Compressed}
}

// Gained returns the names of which a node holds a piece of the volume under is, and may not have held it under was.
// If was is nil, that is all it holds. With the maps swapped, it returns what the node has lost.
func Gained(was, is *Map, n ids.Node, v ids.Volume) []Range {
	return ranges(was, is, func(name [32]byte) bool {
		now := is.Stripe(v, name)
		keeps, holds := is.Keeps(n, v, name), now.Holds(n)
		if was == nil || !keeps && !holds {
			return keeps || holds
		}
		before := was.Stripe(v, name)
		return !before.like(now) || keeps && !was.Keeps(n, v, name) || holds && !before.Holds(n)
	})
}

// Moved returns the names whose copies or shards of the volume belong on other nodes, or have another form.
func Moved(was, is *Map, v ids.Volume) []Range {
	same := func(a, b []ids.Node) bool {
		return len(a) == len(b) && !slices.ContainsFunc(a, func(n ids.Node) bool { return !slices.Contains(b, n) })
	}
	return ranges(was, is, func(name [32]byte) bool {
		before, now := was.Stripe(v, name), is.Stripe(v, name)
		return !before.like(now) || !same(before.Holders, now.Holders) || !same(was.Of(v, name), is.Of(v, name))
	})
}

// like reports whether two stripes have the same shards, and both or neither replace the copies.
func (s Stripe) like(o Stripe) bool { return s.Form == o.Form && s.Spread == o.Spread }

// ranges returns the groups for whose first name in is true, in order and with neighbours merged. was may be nil.
func ranges(was, is *Map, in func(name [32]byte) bool) (out []Range) {
	step := splitGroups / is.groups
	if was != nil {
		step = min(step, splitGroups/was.groups)
	}
	ones, open := [32]byte(bytes.Repeat([]byte{0xff}, 32)), false
	for prefix := 0; prefix < splitGroups; prefix += step {
		r := Range{Last: ones}
		binary.BigEndian.PutUint16(r.First[:], uint16(prefix))
		binary.BigEndian.PutUint16(r.Last[:], uint16(prefix+step-1))
		switch {
		case !in(r.First):
			open = false
		case open:
			out[len(out)-1].Last = r.Last
		default:
			out, open = append(out, r), true
		}
	}
	return out
}
