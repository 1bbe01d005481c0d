package lease

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// Reach says where a session's leases can be: it holds none outside. The leader
// tells it to the other replicas before the leases are used, so that the next one
// knows what need not wait for a session that is silent. So it is rough: it names
// ranges of inode numbers, the wider the more there are, and grows seldom. Others may have to wait long for all within Write,
// so that names single inodes where it can. A value is not changed once it is made; the zero value is empty.
type Reach struct {
	Read  Ranges `cbor:"1,keyasint"` // of leases for reading, and of open files
	Write Ranges `cbor:"2,keyasint"`

	// Dirs are the directories in which it may have changed names: none but these, so that
	// others can be read without it. Many: any within Write.
	Dirs []ids.Inode `cbor:"3,keyasint,omitempty"`
	Many bool        `cbor:"4,keyasint,omitempty"`
}

// Ranges are some of the ranges of 1<<Shift inode numbers.
type Ranges struct {
	Shift uint8    `cbor:"1,keyasint,omitempty"`
	Parts []uint64 `cbor:"2,keyasint,omitempty"` // inode numbers >> Shift, sorted
}

const (
	// minShift makes the narrowest range 64 inodes: what is made together is mostly
	// used together, and each new range costs an entry of the log.
	minShift = 6
	// MaxRanges is how many there are at most: with more they become wider.
	MaxRanges = 256
)

// Covers reports whether a lease of mode m on ino is within r.
func (r Reach) Covers(ino ids.Inode, m Mode) bool {
	return r.Write.has(ino) || m != Write && r.Read.has(ino)
}

// Bars reports whether a lease within r could exclude one of mode m on ino.
func (r Reach) Bars(ino ids.Inode, m Mode) bool {
	return r.Write.has(ino) || m == Write && r.Read.has(ino)
}

// With returns r with a lease of mode m on ino in it. Who has gone through many
// numbers up to ino gets as many beyond it, so that he needs few steps for all; but
// none from next on, which nobody has used yet: others may.
func (r Reach) With(ino ids.Inode, m Mode, next ids.Inode) Reach {
	switch {
	case r.Covers(ino, m):
	case m == Write:
		r.Write = r.Write.with(ino, next)
	default:
		r.Read = r.Read.with(ino, next)
	}
	return r
}

// WithExactly returns r with a write lease on ino in it, and on no other inode unless r is rough already.
func (r Reach) WithExactly(ino ids.Inode) Reach {
	if r.Write.Shift > 0 || r.Write.has(ino) {
		return r.With(ino, Write, 0)
	}
	i, _ := slices.BinarySearch(r.Write.Parts, uint64(ino))
	r.Write.Parts = slices.Insert(slices.Clone(r.Write.Parts), i, uint64(ino))
	return r.Bounded()
}

// Bounded returns r with at most MaxRanges ranges of write leases, as the log needs it.
func (r Reach) Bounded() Reach {
	r.Write = r.Write.bounded()
	return r
}

// Names reports whether the session may have changed names in a directory.
func (r Reach) Names(dir ids.Inode) bool {
	_, ok := slices.BinarySearch(r.Dirs, dir)
	return ok || r.Many && r.Write.has(dir)
}

// WithDirs returns r with directories that the session has leases for writing on.
func (r Reach) WithDirs(dirs ...ids.Inode) Reach {
	for _, d := range dirs {
		if i, ok := slices.BinarySearch(r.Dirs, d); !ok && !r.Many && len(r.Dirs) <= MaxRanges {
			r.Dirs = slices.Insert(slices.Clone(r.Dirs), i, d)
		}
	}
	if len(r.Dirs) > MaxRanges {
		r.Dirs, r.Many = nil, true
	}
	return r
}

// Size returns how many inode numbers are within r.
func (r Reach) Size() uint64 { return r.Read.Size() + r.Write.Size() }

// Size returns how many inode numbers are within r.
func (r Ranges) Size() uint64 { return uint64(len(r.Parts)) << r.Shift }

func (r Ranges) has(ino ids.Inode) bool {
	_, ok := slices.BinarySearch(r.Parts, uint64(ino)>>r.Shift)
	return ok
}

// with returns r with ino in it and, below next, as many ranges behind its own as
// there are before it without a gap.
func (r Ranges) with(ino, next ids.Inode) Ranges {
	if r.has(ino) {
		return r
	}
	r = r.widened(minShift)
	p := uint64(ino) >> r.Shift
	i, _ := slices.BinarySearch(r.Parts, p)
	more := []uint64{p}
	for n := 1; n <= i && r.Parts[i-n] == p-uint64(n) && (p+uint64(n))<<r.Shift < uint64(next); n++ {
		more = append(more, p+uint64(n))
	}
	r.Parts = append(slices.Clone(r.Parts), more...)
	slices.Sort(r.Parts)
	r.Parts = slices.Compact(r.Parts)
	return r.bounded()
}

func (r Ranges) bounded() Ranges {
	for len(r.Parts) > MaxRanges {
		r = r.widened(r.Shift + 1)
	}
	return r
}

// widened returns r with ranges of at least 1<<shift inode numbers.
func (r Ranges) widened(shift uint8) Ranges {
	if shift <= r.Shift {
		return r
	}
	wide := Ranges{Shift: shift}
	for _, p := range r.Parts {
		if p >>= shift - r.Shift; len(wide.Parts) == 0 || wide.Parts[len(wide.Parts)-1] != p {
			wide.Parts = append(wide.Parts, p)
		}
	}
	return wide
}

// Reach returns one that holds all leases of s and what it has open. It names exactly the write leases, and is not Bounded.
func (t *Table) Reach(s ids.Session) (r Reach) {
	ss := t.sessions[s]
	if ss == nil {
		return r
	}
	for in, g := range ss.grants {
		if g.mode == Write {
			r.Write.Parts = append(r.Write.Parts, uint64(in.ino))
		} else {
			r.Read = r.Read.with(in.ino, 0)
		}
	}
	slices.Sort(r.Write.Parts)
	for in := range ss.opens {
		r.Read = r.Read.with(in.ino, 0)
	}
	return r
}

// Everywhere is the reach of a session whose leases are unknown.
func Everywhere() Reach { return Reach{Write: Ranges{Shift: 63, Parts: []uint64{0, 1}}, Many: true} }

// Unknown reports whether r is Everywhere.
func (r Reach) Unknown() bool { return r.Write.Shift == 63 }
