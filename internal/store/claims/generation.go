package claims

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/unum-os/unum/internal/base/errs"
)

// Generation identifies a state of a node's records by its last critical change. The node writes it beside the pieces
// before it relies on that change, and so recognizes an earlier copy of the records.
type Generation struct {
	Run     uint64 // random for each start, because a restored copy counts on from its own past
	Changes uint64 // critical changes in that run
}

// Within reports whether records that hold so many critical changes of g's run include g. Such records lack at most
// what a crash may lose. Others must be discarded.
func (g Generation) Within(changes uint64) bool { return g.Changes <= changes }

const (
	generationMagic = "UNUMGEN1"
	generationBytes = len(generationMagic) + 8 + 8 + 4 // with the checksum
)

// Encode returns the stored form, which fits into one sector.
func (g Generation) Encode() []byte {
	b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte(generationMagic), g.Run), g.Changes)
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
}

// DecodeGeneration is the inverse of Generation.Encode. It fails with class Corrupt.
func DecodeGeneration(b []byte) (Generation, error) {
	if len(b) == generationBytes {
		numbers := b[len(generationMagic):]
		if g := (Generation{binary.BigEndian.Uint64(numbers), binary.BigEndian.Uint64(numbers[8:])}); string(g.Encode()) == string(b) {
			return g, nil
		}
	}
	return Generation{}, errs.E(errs.Corrupt, "decode the generation of the claims", "", "%d bytes with a wrong length or checksum", len(b))
}
