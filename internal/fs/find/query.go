package find

import (
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/fs/meta"
)

// Query selects the files that pass all its tests. The zero value selects only the starting point.
type Query struct {
	Names []Pattern `cbor:"1,keyasint,omitempty"`
	Types uint32    `cbor:"2,keyasint,omitempty"` // bits of TypeBit; 0 allows all
	UIDs  []uint32  `cbor:"3,keyasint,omitempty"` // any of these, because one person can have several
	GIDs  []uint32  `cbor:"4,keyasint,omitempty"`
	Size  *Range    `cbor:"5,keyasint,omitempty"` // bytes
	Atime *Range    `cbor:"6,keyasint,omitempty"` // Unix nanoseconds
	Mtime *Range    `cbor:"7,keyasint,omitempty"`
	Ctime *Range    `cbor:"8,keyasint,omitempty"`
	Empty bool      `cbor:"9,keyasint,omitempty"` // a regular file or a directory without content

	MinDepth  uint32 `cbor:"10,keyasint,omitempty"` // the starting point has depth 0
	MaxDepth  uint32 `cbor:"11,keyasint,omitempty"`
	OneVolume bool   `cbor:"12,keyasint,omitempty"` // test the roots of other volumes, but do not enter them
	Details   bool   `cbor:"13,keyasint,omitempty"` // matches carry attributes
}

// Range includes both its bounds.
type Range struct {
	Min int64 `cbor:"1,keyasint"`
	Max int64 `cbor:"2,keyasint"`
}

func (r *Range) allows(n int64) bool { return r == nil || r.Min <= n && n <= r.Max }

// TypeBit returns the bit of Query.Types for a mode's file type.
func TypeBit(mode uint32) uint32 { return 1 << (mode & syscall.S_IFMT >> 12) }

// needsAttrs reports whether directory entries alone cannot answer the query.
func (q *Query) needsAttrs() bool {
	return q.Details || q.Empty || len(q.UIDs)+len(q.GIDs) > 0 || q.Size != nil || q.Atime != nil || q.Mtime != nil || q.Ctime != nil
}

func (q *Query) allowsAttrs(a *meta.Attr) bool {
	kind := a.Mode & syscall.S_IFMT
	return (len(q.UIDs) == 0 || slices.Contains(q.UIDs, a.Uid)) && (len(q.GIDs) == 0 || slices.Contains(q.GIDs, a.Gid)) &&
		(!q.Empty || a.Size == 0 && (kind == syscall.S_IFREG || kind == syscall.S_IFDIR)) &&
		q.Size.allows(int64(a.Size)) && q.Atime.allows(a.Atime) && q.Mtime.allows(a.Mtime) && q.Ctime.allows(a.Ctime)
}
