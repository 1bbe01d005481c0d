package multiraft

import (
	"github.com/klauspost/compress/zstd"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/base/zstdcodec"
)

// compressFrom is the size in bytes from which a chunk of a snapshot is compressed.
const compressFrom = 1 << 10

// codec works on one chunk at a time, so snapshots take at most one processor in each direction.
var codec = zstdcodec.New(zstdcodec.Limits{Size: wire.MaxFrame, Encoders: 1, Decoders: 1},
	zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(chunkBytes))
