package copies

import (
	"bytes"
	"encoding/binary"
	"maps"
	"slices"

	"lukechampine.com/blake3"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/recordfile"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// ChunkSize is the unit of checksums and uploads.
const ChunkSize = ids.MaxBlock

// Sum is a truncated BLAKE3 hash.
type Sum [16]byte

// Sums maps the index of each chunk that is not all zeros to its checksum.
type Sums map[uint64]Sum

// SumOf returns a chunk's checksum, or false if it is all zeros. Trailing zeros do not count, so that growing
// a file changes no checksum.
func SumOf(chunk []byte) (Sum, bool) {
	chunk = bytes.TrimRight(chunk, "\x00")
	sum := blake3.Sum256(chunk)
	return Sum(sum[:]), len(chunk) > 0
}

// Record describes a version of a file. It is immutable once a Copy has it.
type Record struct {
	Attr   meta.Attr `cbor:"1,keyasint"`
	Layout Sum       `cbor:"2,keyasint"`           // of the version's extents; zero if unknown
	Path   []byte    `cbor:"3,keyasint,omitempty"` // of an unpublished copy
	Sums   Sums      `cbor:"-"`                    // nil if unknown
}

// Matches reports whether a file with these attributes certainly has the recorded content.
func (r *Record) Matches(a *meta.Attr) bool {
	return r.Attr.Ctime == a.Ctime && r.Attr.Mtime == a.Mtime && r.Attr.Size == a.Size
}

const recordFormat recordfile.Format = "unumses1"

func (r *Record) encode() []byte {
	head := wire.MustMarshal(r)
	b := append(binary.BigEndian.AppendUint32(nil, uint32(len(head))), head...)
	for _, i := range slices.Sorted(maps.Keys(r.Sums)) {
		sum := r.Sums[i]
		b = append(binary.BigEndian.AppendUint64(b, i), sum[:]...)
	}
	return recordFormat.Encode(b)
}

func decode(b []byte) (*Record, error) {
	const pair = 8 + len(Sum{})
	b, err := recordFormat.Decode(b)
	if err != nil || len(b) < 4 {
		return nil, errs.E(errs.Corrupt, "", "", "the record has a wrong format or checksum")
	}
	n, body := int(binary.BigEndian.Uint32(b)), b[4:]
	if n > len(body) || (len(body)-n)%pair != 0 {
		return nil, errs.E(errs.Corrupt, "", "", "the record has a wrong length")
	}
	r := &Record{Sums: Sums{}}
	if err := wire.Unmarshal(body[:n], r); err != nil {
		return nil, err
	}
	for p := range slices.Chunk(body[n:], pair) {
		r.Sums[binary.BigEndian.Uint64(p)] = Sum(p[8:])
	}
	return r, nil
}
