package lostfound

import (
	"bufio"
	"encoding/binary"
	"hash"
	"hash/crc32"
	"io"
	"math"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Rest is what is said of a rest as a whole.
type Rest struct {
	ID      uint64      `cbor:"-"`
	Version int         `cbor:"1,keyasint"` // of the format
	Group   ids.Group   `cbor:"2,keyasint"` // the volume's
	Session ids.Session `cbor:"3,keyasint"` // that was lost
	Time    int64       `cbor:"4,keyasint"` // of the loss, Unix nanoseconds
	Why     string      `cbor:"5,keyasint"`
	Owner   uint32      `cbor:"6,keyasint"` // uid of all its files
	Files   int         `cbor:"7,keyasint"`
	Bytes   int64       `cbor:"8,keyasint"` // of content that is in it
	// Redone says that only a job had seen these changes, and that it makes them again from its checkpoint.
	Redone bool `cbor:"9,keyasint,omitempty"`

	// Refused says that the changes did not fit into a quota or the disks. Any user can cause that at will.
	Refused bool `cbor:"-"`

	Part bool `cbor:"-"` // the daemon ended while it wrote it, or its journal has failed
	Held bool `cbor:"-"` // in memory only
	// Expires is when discarded data is removed, in Unix nanoseconds, or Never. It is 0 for other rests.
	Expires int64 `cbor:"-"`
}

// Never is the Expires of discarded data that stays until it is dropped.
const Never = math.MaxInt64

// Discarded reports whether the rest comes from a Journal. Its files may then have other owners.
func (r *Rest) Discarded() bool { return r.Expires != 0 }

// File is one file of a rest, as programs on the node saw it.
type File struct {
	Path string `cbor:"1,keyasint"` // in the volume, as last known here; empty: not known
	// Attr has the version of the last state that the node knew to be committed.
	Attr meta.Attr `cbor:"2,keyasint"`
	// Cut: of the committed content only what lies below counts.
	Cut uint64 `cbor:"3,keyasint"`
	// Known: the committed pieces are with it. Else they are the volume's, if the
	// file has not changed there.
	Known bool `cbor:"4,keyasint,omitempty"`
	// Shipped is the mtime of the changes that were being shipped, of which nobody
	// knows whether they were committed; 0: there were none.
	Shipped int64 `cbor:"5,keyasint,omitempty"`
	// After: there are changes besides those.
	After bool `cbor:"6,keyasint,omitempty"`
	// Content: content or size were changed, not attributes alone.
	Content bool `cbor:"7,keyasint,omitempty"`

	Committed []meta.Extent `cbor:"-"`
	Changed   []meta.Extent `cbor:"-"` // with Data, later ones over earlier ones

	// Only discarded data has the following, and files that are not regular.
	Unfinished bool              `cbor:"-"` // its last write was not followed by a close, or a write is damaged
	Target     []byte            `cbor:"-"` // of a symbolic link
	Links      []string          `cbor:"-"` // further paths
	Xattrs     map[string][]byte `cbor:"-"`
}

// bytes returns how much content is with the file: what was changed, and what of
// the committed pieces is not in blocks.
func (f *File) bytes() (n int64) {
	for _, es := range [][]meta.Extent{f.Committed, f.Changed} {
		for i := range es {
			n += int64(len(es[i].Data))
		}
	}
	return n
}

func size(files []File) (n int64) {
	for i := range files {
		n += files[i].bytes()
	}
	return n
}

// format is the version of the files. A later one reads this one.
const format = 1

// The frames of a rest.
const (
	frameHead      byte = 1 // Rest
	frameFile      byte = 2 // File
	frameCommitted byte = 3 // meta.Extent
	frameChanged   byte = 4 // meta.Extent
	frameEnd       byte = 5
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encode writes a rest.
func encode(w io.Writer, r Rest, files []File) error {
	bw := bufio.NewWriterSize(w, 1<<20)
	sum := crc32.New(castagnoli)
	out := io.MultiWriter(bw, sum)
	var failed error
	put := func(typ byte, v any) {
		if failed != nil {
			return
		}
		h, err := wire.Marshal(v)
		if err == nil {
			err = wire.WriteFrame(out, typ, h, nil)
		}
		if err == nil {
			err = binary.Write(bw, binary.BigEndian, sum.Sum32())
		}
		failed = err
	}
	r.Version = format
	put(frameHead, r)
	for i := range files {
		f := &files[i]
		put(frameFile, f)
		for j := range f.Committed {
			put(frameCommitted, &f.Committed[j])
		}
		for j := range f.Changed {
			put(frameChanged, &f.Changed[j])
		}
	}
	put(frameEnd, struct{}{})
	if failed != nil {
		return failed
	}
	return bw.Flush()
}

// decoder reads a rest.
type decoder struct {
	in   io.Reader // what is read from it is in sum
	raw  io.Reader
	sum  hash.Hash32
	torn bool // what comes next is not whole
}

func newDecoder(r io.Reader) *decoder {
	d := &decoder{raw: bufio.NewReaderSize(r, 1<<20), sum: crc32.New(castagnoli)}
	d.in = io.TeeReader(d.raw, d.sum)
	return d
}

func damaged(f string, a ...any) error { return errs.E(errs.Corrupt, "read", "", f, a...) }

// next returns a frame, whose checksum holds.
func (d *decoder) next() (wire.Frame, error) {
	d.torn = true
	f, err := wire.ReadFrame(d.in, wire.MaxFrame)
	if err != nil {
		return f, damaged("the file is truncated or damaged: %v", err)
	}
	var b [4]byte
	if _, err := io.ReadFull(d.raw, b[:]); err != nil {
		return f, damaged("the file is truncated: %v", err)
	}
	if want := d.sum.Sum32(); binary.BigEndian.Uint32(b[:]) != want {
		return f, damaged("checksum mismatch")
	}
	d.torn = false
	return f, nil
}

// head reads the first frame.
func (d *decoder) head() (r Rest, err error) {
	f, err := d.next()
	if err != nil {
		return r, err
	}
	if f.Type != frameHead {
		return r, damaged("invalid file header")
	}
	if err := wire.Unmarshal(f.Header, &r); err != nil {
		return r, err
	}
	if r.Version > format {
		return r, errs.E(errs.NotSupported, "read", "", "written by a later version of unum: format %d, this version supports %d", r.Version, format)
	}
	return r, nil
}

// Visitor is called with what a rest holds, in order: of each file File, then
// Piece with its committed pieces and then with those that were changed.
type Visitor struct {
	// Block reads the blocks of a compacted journal. If it is nil, their pieces have only a range.
	Block func(ids.Volume, ids.BlockName) ([]byte, error)
	File  func(File) error
	Piece func(e meta.Extent, changed bool) error
}

// files reads all that follows the head.
func (d *decoder) files(v Visitor) error {
	for known := false; ; {
		f, err := d.next()
		if err != nil {
			return err
		}
		switch {
		case f.Type == frameEnd:
			return nil
		case f.Type == frameFile:
			var x File
			if err := wire.Unmarshal(f.Header, &x); err != nil {
				return err
			}
			known = true
			if err := v.File(x); err != nil {
				return err
			}
		case (f.Type == frameCommitted || f.Type == frameChanged) && known:
			var e meta.Extent
			if err := wire.Unmarshal(f.Header, &e); err != nil {
				return err
			}
			if changed := f.Type == frameChanged; changed && len(e.Data) != int(e.Len) || e.Off+uint64(e.Len) > meta.MaxFile {
				return damaged("an extent of %d bytes has %d bytes of data", e.Len, len(e.Data))
			} else if err := v.Piece(e, changed); err != nil {
				return err
			}
		default:
			return damaged("unexpected frame of type %d", f.Type)
		}
	}
}

// visit is files, of a rest in memory.
func visit(files []File, v Visitor) error {
	for i := range files {
		f := &files[i]
		if err := v.File(*f); err != nil {
			return err
		}
		for _, e := range f.Committed {
			if err := v.Piece(e, false); err != nil {
				return err
			}
		}
		for _, e := range f.Changed {
			if err := v.Piece(e, true); err != nil {
				return err
			}
		}
	}
	return nil
}
