// Package msglog holds the file format and the rules of groups and ports. It does no I/O and reads no clock.
//
// A log is a header and a chain of records. A checkpoint is a record with the whole State, and begins a segment.
// The header names the latest checkpoint and the end; bytes after the end mean nothing. Retention turns the oldest
// segments into a hole. docs/internals/messages.md describes the bytes.
//
// Users can write log files, so no input may cause a panic or unbounded work. Bad bytes are class Corrupt.
package msglog

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	magic = "UNUMMSG"
	// version is that of the file format.
	version = 1
	// CursorSize is the size of an encoded Cursor in bytes.
	CursorSize = 8 + 8 + 4
	// HeaderSize is the size of the header in bytes.
	HeaderSize = 8 + 2*CursorSize + 4
	// framing is the size of a record's length and checksum in bytes.
	framing = 4 + 4
	// maxRecord bounds a record in bytes. The limits of State keep a checkpoint below it.
	maxRecord = 2 << 20
	// maxSegment bounds the bytes that are replayed when a log is opened.
	maxSegment = 64 << 20
)

var (
	order      = binary.BigEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// Cursor is a place between two records. Sum covers all records before it, so it also identifies their history.
type Cursor struct {
	_      struct{} `cbor:",toarray"`
	Offset uint64
	Number uint64 // of the last message before it
	Sum    uint32
}

// Append appends the cursor's CursorSize bytes to b.
func (c Cursor) Append(b []byte) []byte {
	return order.AppendUint32(order.AppendUint64(order.AppendUint64(b, c.Offset), c.Number), c.Sum)
}

// ParseCursor decodes the first CursorSize bytes of b.
func ParseCursor(b []byte) Cursor {
	return Cursor{Offset: order.Uint64(b), Number: order.Uint64(b[8:]), Sum: order.Uint32(b[16:])}
}

// Header is the start of a log file. Rewriting it commits the records before End.
type Header struct{ Checkpoint, End Cursor }

// Bytes encodes the header.
func (h Header) Bytes() []byte {
	b := h.End.Append(h.Checkpoint.Append(append([]byte(magic), version)))
	return order.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// ParseHeader decodes the start of a file with size bytes.
func ParseHeader(b []byte, size uint64) (h Header, err error) {
	switch n := min(len(b), len(magic)); {
	case string(b[:n]) != magic[:n]:
		return h, errs.E(errs.Invalid, "", "", "the file is not a group or port")
	case len(b) < HeaderSize:
		return h, damaged("the file is empty or was truncated")
	case b[n] != version:
		return h, errs.E(errs.NotSupported, "", "", "the file has format %d, and this node reads only format %d", b[n], version)
	case crc32.Checksum(b[:HeaderSize-4], castagnoli) != order.Uint32(b[HeaderSize-4:]):
		return h, damaged("the header has a wrong checksum")
	}
	h = Header{ParseCursor(b[8:]), ParseCursor(b[8+CursorSize:])}
	switch {
	case h.End.Offset > size:
		return h, damaged("the file was truncated to %d of %d bytes; it had messages up to number %d", size, h.End.Offset, h.End.Number)
	case h.Checkpoint.Offset < HeaderSize || h.Checkpoint.Offset >= h.End.Offset || h.End.Offset-h.Checkpoint.Offset > maxSegment:
		return h, damaged("the header is inconsistent")
	}
	return h, nil
}

func damaged(format string, args ...any) error {
	return errs.E(errs.Corrupt, "", "", format, args...).WithRemedy("copy the file back from a snapshot, or remove it and create it again")
}

// Body is the content of a message or reply.
type Body struct {
	Data    []byte   `cbor:"1,keyasint,omitempty"`
	Rights  [][]byte `cbor:"2,keyasint,omitempty"`
	Failure string   `cbor:"3,keyasint,omitempty"`
}

// Reply answers the message that a sender has sent under a number.
type Reply struct {
	To     uint64 `cbor:"1,keyasint"`
	Number uint64 `cbor:"2,keyasint"`
	Member uint64 `cbor:"3,keyasint"`
	Name   string `cbor:"4,keyasint"`
	Body   Body   `cbor:"5,keyasint"`
}

// Position is the last message that a named reader has acknowledged.
type Position struct {
	Name   string `cbor:"1,keyasint"`
	Number uint64 `cbor:"2,keyasint"`
}

// Record is the effect of one request, or a checkpoint. Its fields take effect in their order.
type Record struct {
	Time       int64     `cbor:"1,keyasint"` // nanoseconds since 1970
	UID        uint32    `cbor:"2,keyasint,omitempty"`
	Sender     uint64    `cbor:"3,keyasint,omitempty"`
	Sequence   uint64    `cbor:"4,keyasint,omitempty"`
	Leave      []Member  `cbor:"5,keyasint,omitempty"`
	Join       *Member   `cbor:"6,keyasint,omitempty"`
	Messages   []Body    `cbor:"7,keyasint,omitempty"`
	Ask        bool      `cbor:"8,keyasint,omitempty"`
	Expected   []uint64  `cbor:"9,keyasint,omitempty"` // the members that should reply
	Reply      *Reply    `cbor:"10,keyasint,omitempty"`
	Position   *Position `cbor:"11,keyasint,omitempty"`
	Forget     string    `cbor:"12,keyasint,omitempty"`
	Revoke     []uint64  `cbor:"13,keyasint,omitempty"`
	Grant      *Right    `cbor:"14,keyasint,omitempty"`
	Checkpoint []byte    `cbor:"15,keyasint,omitempty"` // an encoded State, which readers skip
}

// encode appends a record that follows at to b, and returns the cursor after it.
func encode(b []byte, at Cursor, r *Record) ([]byte, Cursor) {
	payload, from := wire.MustMarshal(r), len(b)
	b = append(order.AppendUint32(b, uint32(len(payload))), payload...)
	next := after(at, b[from:], r)
	return order.AppendUint32(b, next.Sum), next
}

func after(at Cursor, summed []byte, r *Record) Cursor {
	return Cursor{Offset: at.Offset + uint64(len(summed)) + 4, Number: at.Number + uint64(len(r.Messages)), Sum: crc32.Update(at.Sum, castagnoli, summed)}
}

// Source returns the n bytes of a log file at an offset, or fewer if the file ends. They are only read.
type Source func(offset, n uint64) ([]byte, error)

// Decode reads the record at a cursor of a log that ends at the offset end, and returns the cursor after it.
func Decode(read Source, at Cursor, end uint64) (*Record, Cursor, error) {
	bad := func() (*Record, Cursor, error) {
		return nil, at, damaged("the record at offset %d, after message %d, is damaged", at.Offset, at.Number)
	}
	b, err := read(at.Offset, 4)
	if err != nil {
		return nil, at, err
	} else if len(b) < 4 {
		return bad()
	}
	n := uint64(order.Uint32(b)) + framing
	if n > maxRecord || at.Offset > end || n > end-at.Offset {
		return bad()
	}
	if b, err = read(at.Offset, n); err != nil {
		return nil, at, err
	}
	r := &Record{}
	if uint64(len(b)) < n || crc32.Update(at.Sum, castagnoli, b[:n-4]) != order.Uint32(b[n-4:]) ||
		wire.Unmarshal(b[4:n-4], r) != nil || len(r.Messages) > MaxBatch || len(r.Leave) > maxMembers {
		return bad()
	}
	return r, after(at, b[:n-4], r), nil
}
