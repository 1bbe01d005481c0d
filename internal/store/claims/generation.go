package claims

import (
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/recordfile"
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

const generationFormat recordfile.Format = "UNUMGEN1"

// Encode returns the stored form, which fits into one sector.
func (g Generation) Encode() []byte {
	return generationFormat.Encode(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, g.Run), g.Changes))
}

// DecodeGeneration is the inverse of Generation.Encode. It fails with class Corrupt.
func DecodeGeneration(b []byte) (Generation, error) {
	if numbers, err := generationFormat.Decode(b); err == nil && len(numbers) == 8+8 {
		return Generation{binary.BigEndian.Uint64(numbers), binary.BigEndian.Uint64(numbers[8:])}, nil
	}
	return Generation{}, errs.E(errs.Corrupt, "decode the generation of the claims", "", "%d bytes with a wrong length or checksum", len(b))
}
