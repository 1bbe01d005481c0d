package multiraft

import (
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/unum-os/unum/internal/base/wire"
)

// compressFrom is the size in bytes from which a chunk of a snapshot is compressed.
const compressFrom = 1 << 10

// The codecs are created at their first use, because each holds some megabytes. One chunk is coded at a time, so
// snapshots take at most one processor in each direction.
var (
	encoder = sync.OnceValue(func() *zstd.Encoder {
		e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false),
			zstd.WithWindowSize(chunkBytes), zstd.WithEncoderConcurrency(1))
		if err != nil {
			panic(err) // the options are constant
		}
		return e
	})
	decoder = sync.OnceValue(func() *zstd.Decoder {
		d, err := zstd.NewReader(nil, zstd.WithDecoderMaxMemory(wire.MaxFrame), zstd.WithDecoderConcurrency(1))
		if err != nil {
			panic(err)
		}
		return d
	})
)
