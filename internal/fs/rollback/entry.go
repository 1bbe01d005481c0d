package rollback

import (
	"encoding/binary"
	"hash/crc32"
	"io"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// format is the version of a log's entries. A later one reads this one.
	format = 1
	// entryHead is what stands before an entry's CBOR: the length of that in four bytes, the CRC-32C of all
	// that follows in four, and the version.
	entryHead = 9
	// maxEntry bounds an entry with its head: it is appended in one piece.
	maxEntry = ids.MaxBlock
	// chunk is the unit in which old content is saved.
	chunk = 4 << 10
	// maxPiece is how much content one entry has at most.
	maxPiece = 128 * chunk
)

type kind uint8

// The kinds of entries.
const (
	kindInode  kind = 1  // Ino is about to be changed: Attr, Path, At as last known, Target, Xattrs
	kindPiece  kind = 2  // Ino had Data at Off, whole chunks but at its end; without Data, Len zeros
	kindBorn   kind = 3  // the job has made Ino: Path
	kindName   kind = 4  // At leads to Was and is about to lead to Ino, or with New to what is about to be made; 0: nothing. Path
	kindDone   kind = 5  // that was done to At; Ino is what was made
	kindVoid   kind = 6  // that was refused
	kindKin    kind = 7  // Ino is another log of the job
	kindBegun  kind = 8  // Node has the later content in the rests Lost, and begins to put back
	kindAnew   kind = 9  // Ino was made in place of Was
	kindHeld   kind = 10 // the job has Ino open at Path; with Attr it counts on its content
	kindOutput kind = 11 // the job is about to append to the output file Ino
)

// entry is one of a log; its kind says which fields it has.
type entry struct {
	Kind   kind              `cbor:"1,keyasint"`
	Ino    ids.Inode         `cbor:"2,keyasint,omitempty"`
	Was    ids.Inode         `cbor:"3,keyasint,omitempty"`
	New    bool              `cbor:"4,keyasint,omitempty"`
	At     *place            `cbor:"5,keyasint,omitempty"`
	Path   string            `cbor:"6,keyasint,omitempty"` // as last known, for people
	Attr   *meta.Attr        `cbor:"7,keyasint,omitempty"`
	Target string            `cbor:"8,keyasint,omitempty"`
	Xattrs map[string][]byte `cbor:"9,keyasint,omitempty"`
	Off    uint64            `cbor:"10,keyasint,omitempty"`
	Len    uint32            `cbor:"11,keyasint,omitempty"`
	Data   []byte            `cbor:"12,keyasint,omitempty"`
	Node   ids.Node          `cbor:"13,keyasint,omitempty"`
	Lost   []uint64          `cbor:"14,keyasint,omitempty"`
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encode returns entries as they stand in a log.
func encode(es ...entry) (b []byte) {
	for i := range es {
		body, at := wire.MustMarshal(&es[i]), len(b)
		b = binary.BigEndian.AppendUint32(b, uint32(len(body)))
		b = append(append(b, 0, 0, 0, 0, format), body...)
		binary.BigEndian.PutUint32(b[at+4:], crc32.Checksum(b[at+8:], castagnoli))
	}
	return b
}

func damaged(f string, a ...any) error { return errs.E(errs.Corrupt, "", "", f, a...) }

// decode reads an entry and returns how many bytes it has. At the log's end the error is io.EOF.
func decode(r io.Reader) (e entry, size int, err error) {
	var head [entryHead]byte
	if _, err := io.ReadFull(r, head[:]); err == io.ErrUnexpectedEOF {
		return e, 0, damaged("the log is truncated")
	} else if err != nil {
		return e, 0, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n > maxEntry-entryHead {
		return e, 0, damaged("invalid entry size of %d bytes", n)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err == io.ErrUnexpectedEOF || err == io.EOF {
		return e, 0, damaged("the log is truncated")
	} else if err != nil {
		return e, 0, err
	}
	if crc32.Update(crc32.Checksum(head[8:], castagnoli), castagnoli, body) != binary.BigEndian.Uint32(head[4:]) {
		return e, 0, damaged("checksum mismatch")
	}
	if head[8] > format {
		return e, 0, errs.E(errs.NotSupported, "", "", "written by a later version of unum: format %d, but this version reads format %d", head[8], format)
	}
	if err := wire.Unmarshal(body, &e); err != nil || !e.sound() {
		return e, 0, damaged("invalid entry of kind %d", e.Kind)
	}
	return e, entryHead + len(body), nil
}

// sound reports whether an entry has what its kind needs.
func (e *entry) sound() bool {
	switch e.Kind {
	case kindInode:
		return e.Ino != 0 && e.Attr != nil && e.Attr.Size <= meta.MaxFile
	case kindPiece:
		return e.Off%chunk == 0 && e.Off <= meta.MaxFile && e.Len <= maxPiece && (len(e.Data) == 0 || len(e.Data) == int(e.Len))
	case kindName, kindDone, kindVoid:
		return e.At != nil
	case kindBorn, kindKin, kindAnew, kindHeld, kindOutput:
		return e.Ino != 0
	}
	return e.Kind == kindBegun
}

// chunks is a set of a file's chunks, by their offsets.
type chunks map[uint64]uint64

func (c chunks) has(off uint64) bool { return c[off/chunk/64]>>(off/chunk%64)&1 != 0 }

func (c chunks) add(from, to uint64) {
	for off := from; off < to; off += chunk {
		c[off/chunk/64] |= 1 << (off / chunk % 64)
	}
}
