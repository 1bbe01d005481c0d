package erasure

import (
	"hash/crc32"
	"slices"

	"github.com/klauspost/compress/zstd"
	"github.com/klauspost/reedsolomon"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/zstdcodec"
)

// Nodes compress a block independently, and those of one release must agree. The output may change with the library.
var codec = zstdcodec.New(zstdcodec.Limits{Size: ids.MaxBlock, Encoders: 2},
	zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(ids.MaxBlock))

// Payload is a block as it is cut into shards.
type Payload struct {
	Source
	data []byte
}

// NewPayload prepares a block for shards of a form. The result may refer to block.
func NewPayload(f Form, block []byte) Payload {
	p := Payload{Source{Form: f}, block}
	if f.Compresses() {
		if small := codec.Compress(nil, block); len(small) < len(block)-len(block)/8 {
			p.Compressed, p.data = true, small
		}
	}
	p.Length, p.Sum = uint32(len(p.data)), crc32.Checksum(p.data, castagnoli)
	return p
}

// WithForm returns the same bytes as the payload of another form. Both forms must compress, or neither.
func (p Payload) WithForm(f Form) Payload {
	p.Form = f
	return p
}

// Shard returns the encoded shard of a row.
func (p Payload) Shard(block ids.BlockName, row byte) []byte {
	size := p.partSize()
	parts := make([]Shard, p.Form.K())
	for i := range parts { // a short part counts as padded with zeros
		parts[i] = Shard{Row: byte(i), Data: p.data[min(i*size, len(p.data)):min((i+1)*size, len(p.data))]}
	}
	b := make([]byte, headerSize+size)
	interpolate(b[headerSize:], row, parts)
	seal(b, block, p.Source, row)
	return b
}

// Decode restores a block and its payload from exactly K shards of one source and different rows. It uses buf if
// that is large enough.
func Decode(shards []Shard, buf []byte) (block []byte, p Payload, err error) {
	if len(shards) == 0 || len(shards) != shards[0].Form.K() {
		return nil, p, corrupt("wrong number of shards")
	}
	p.Source = shards[0].Source
	var seen [256]bool
	for _, s := range shards {
		if s.Source != p.Source || seen[s.Row] {
			return nil, p, corrupt("the shards do not form a stripe")
		}
		seen[s.Row] = true
	}
	if !p.Compressed {
		p.data = buf[:0]
	}
	p.data = slices.Grow(p.data, int(p.Length))[:p.Length]
	for row, rest := byte(0), p.data; len(rest) > 0; row++ {
		n := min(p.partSize(), len(rest))
		interpolate(rest[:n], row, shards)
		rest = rest[n:]
	}
	if !p.Compressed {
		return p.data, p, nil
	}
	if block, err = codec.Decompress(buf[:0], p.data); err != nil {
		return nil, p, corrupt(err.Error())
	}
	return block, p, nil
}

var field reedsolomon.LowLevel

// interpolate sets out to the value at row of the polynomial through the known shards, by Lagrange's formula.
// The library's Encoder computes the same, but would need a 256-row matrix and an inversion for each set of nodes.
func interpolate(out []byte, row byte, known []Shard) {
	if i := slices.IndexFunc(known, func(s Shard) bool { return s.Row == row }); i >= 0 {
		clear(out[copy(out, known[i].Data):])
		return
	}
	clear(out)
	weight := make([]byte, 1)
	for _, s := range known {
		weight[0] = 1
		for _, other := range known {
			if other.Row != s.Row {
				field.GalMulSlice(row^other.Row, weight, weight)
				field.GalMulSlice(reedsolomon.Inv(s.Row^other.Row), weight, weight)
			}
		}
		n := min(len(out), len(s.Data))
		field.GalMulSliceXor(weight[0], s.Data[:n], out[:n])
	}
}
