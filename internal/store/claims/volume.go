package claims

import (
	"bytes"
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/ids"
)

// PageSize bounds the names in each list of a question or an answer: 128 KiB.
const PageSize = 4096

// Query asks a volume what has changed, what it references, or both.
type Query struct {
	Journal bool          `cbor:"1,keyasint,omitempty"` // read the journal after Cursor
	Cursor  uint64        `cbor:"2,keyasint,omitempty"`
	Follow  Buckets       `cbor:"3,keyasint,omitempty"` // the changes to report
	List    Buckets       `cbor:"4,keyasint,omitempty"` // the referenced names to list, beginning at From
	From    ids.BlockName `cbor:"5,keyasint,omitzero"`
}

// Page answers a Query from one linearizable view. It lists names only once the journal is read to its end, so a
// listing belongs to the cursor. A forced recovery that undoes the listing thus also invalidates the cursor.
type Page struct {
	Cursor   uint64          `cbor:"1,keyasint,omitempty"`
	Reset    bool            `cbor:"2,keyasint,omitempty"` // the journal does not continue from the query's cursor
	More     bool            `cbor:"3,keyasint,omitempty"` // the journal continues after Cursor
	Added    []ids.BlockName `cbor:"4,keyasint,omitempty"` // by their last change in this page
	Released []ids.BlockName `cbor:"5,keyasint,omitempty"`
	Written  int             `cbor:"6,keyasint,omitempty"` // blocks added in all buckets
	Freed    uint64          `cbor:"7,keyasint,omitempty"` // bytes released in all buckets

	Listed []ids.BlockName `cbor:"8,keyasint,omitempty"` // ascending
	Next   *ids.BlockName  `cbor:"9,keyasint,omitempty"` // the first name that did not fit, if any

	Collections uint64 `cbor:"10,keyasint,omitempty"`
}

// Lists reports whether the page has a listing, which may be empty.
func (p *Page) Lists() bool { return !p.Reset && !p.More }

// Reaches reports whether the listing extends to a name.
func (p *Page) Reaches(name ids.BlockName) bool {
	return p.Next == nil || Compare(Stem(name), Stem(*p.Next)) < 0
}

// Total estimates the number of a volume's blocks from the first page of a listing of all buckets.
func (p *Page) Total() int {
	if p.Next == nil {
		return len(p.Listed)
	}
	return int(int64(len(p.Listed)) << 32 / (int64(binary.BigEndian.Uint32(p.Next[:])) + 1))
}

// Compare orders names as the index does.
func Compare(a, b ids.BlockName) int { return bytes.Compare(a[:], b[:]) }

// Answer says which of some blocks a volume references, in one linearizable view.
type Answer struct {
	Referenced  []bool          `cbor:"1,keyasint,omitempty"`
	Completed   []ids.BlockName `cbor:"2,keyasint,omitempty"` // the full names of the referenced blocks that were asked by their stems
	Collections uint64          `cbor:"3,keyasint,omitempty"`
}

// Position says how far a node has followed a volume. The zero value stands for the start of its journal.
type Position struct {
	Cursor   uint64  `cbor:"1,keyasint,omitempty"`
	Owed     Buckets `cbor:"2,keyasint,omitempty"` // still to be compared with the volume's index
	Routine  bool    `cbor:"3,keyasint,omitempty"` // nothing suggests that the comparison will find a difference
	Compared int64   `cbor:"4,keyasint,omitempty"` // when the last routine comparison was due, in Unix seconds

	from ids.BlockName // the first bucket is compared up to here
}

// Owe adds buckets to compare.
func (p *Position) Owe(more Buckets) {
	if len(more) > 0 {
		p.Owed, p.Routine, p.from = p.Owed.Or(more), false, ids.BlockName{}
	}
}

// Query returns the next question of a node that has duties in the held buckets.
func (p *Position) Query(held Buckets) Query {
	return Query{Journal: true, Cursor: p.Cursor, Follow: held, List: p.Owed.And(held), From: p.from}
}

// Advance moves past a page that the node has recorded, and reports whether there is more to ask.
func (p *Position) Advance(page *Page) (more bool) {
	p.Cursor = page.Cursor
	switch {
	case page.Reset:
		p.Owe(AllBuckets())
	case page.More:
	case page.Next != nil:
		p.Owed, p.from = p.Owed.From(*page.Next), Stem(*page.Next)
	default:
		p.Owed, p.Routine, p.from = nil, false, ids.BlockName{}
	}
	return page.More || len(p.Owed) > 0
}
