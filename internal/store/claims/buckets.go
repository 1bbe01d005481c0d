package claims

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/placement"
)

// buckets is the number of equal ranges into which the first 12 bits divide the block names.
const buckets = 1 << 12

// Buckets is an immutable set of those ranges, with a bit for each. A bucket holds one placement group, or several in
// a large cluster. The empty set has length 0.
type Buckets []byte

// AllBuckets returns the set of all names.
func AllBuckets() Buckets { return bytes.Repeat([]byte{0xff}, buckets/8) }

func bucketOf(name ids.BlockName) int { return int(binary.BigEndian.Uint16(name[:]) >> 4) }

func firstOf(bucket int) (name ids.BlockName) {
	binary.BigEndian.PutUint16(name[:], uint16(bucket<<4))
	return name
}

func (s Buckets) has(bucket int) bool { return bucket/8 < len(s) && s[bucket/8]&(1<<(bucket%8)) != 0 }

func bucketsWhere(in func(bucket int) bool) (s Buckets) {
	for b := range buckets {
		if in(b) {
			if s == nil {
				s = make(Buckets, buckets/8)
			}
			s[b/8] |= 1 << (b % 8)
		}
	}
	return s
}

func covering(ranges []placement.Range) Buckets {
	var in [buckets]bool
	for _, r := range ranges {
		for b := bucketOf(r.First); b <= bucketOf(r.Last); b++ {
			in[b] = true
		}
	}
	return bucketsWhere(func(b int) bool { return in[b] })
}

// Held returns the buckets in which a node has a duty for a volume.
func Held(place *placement.Map, self ids.Node, v ids.Volume) Buckets {
	return covering(placement.Gained(nil, place, self, v))
}

// Moved returns the buckets that a node must compare with a volume's index after a change of the placement. In a
// striped volume the duty also depends on the other holders.
func Moved(was, is *placement.Map, self ids.Node, v ids.Volume) Buckets {
	if was.Striped(v) || is.Striped(v) {
		return covering(placement.Moved(was, is, v)).And(Held(was, self, v).Or(Held(is, self, v)))
	}
	return covering(slices.Concat(placement.Gained(was, is, self, v), placement.Gained(is, was, self, v)))
}

// Has reports whether the set contains a name.
func (s Buckets) Has(name ids.BlockName) bool { return s.has(bucketOf(name)) }

// Or returns the union.
func (s Buckets) Or(t Buckets) Buckets {
	if len(s) == 0 {
		return t
	}
	union := make(Buckets, buckets/8)
	copy(union, s)
	for i := range min(len(t), len(union)) {
		union[i] |= t[i]
	}
	return union
}

// And returns the intersection.
func (s Buckets) And(t Buckets) Buckets {
	var both Buckets
	for i := range min(len(s), len(t), buckets/8) {
		if bits := s[i] & t[i]; bits != 0 {
			if both == nil {
				both = make(Buckets, buckets/8)
			}
			both[i] = bits
		}
	}
	return both
}

// From returns the set without the buckets that lie entirely below a name.
func (s Buckets) From(name ids.BlockName) Buckets {
	rest, first := AllBuckets(), bucketOf(name)
	clear(rest[:first/8])
	rest[first/8] <<= first % 8
	return s.And(rest)
}

// Ranges yields the set's names that are not less than from, as ascending ranges.
func (s Buckets) Ranges(from ids.BlockName) iter.Seq[placement.Range] {
	return func(yield func(placement.Range) bool) {
		for b := bucketOf(from); b < buckets; b++ {
			if !s.has(b) {
				continue
			}
			r := placement.Range{First: firstOf(b)}
			if b == bucketOf(from) {
				r.First = from
			}
			for b+1 < buckets && s.has(b+1) {
				b++
			}
			copy(r.Last[:], bytes.Repeat([]byte{0xff}, len(r.Last)))
			binary.BigEndian.PutUint16(r.Last[:], uint16(b<<4|0xf))
			if !yield(r) {
				return
			}
		}
	}
}
