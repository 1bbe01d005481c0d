package segment

import (
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/zstdcodec"
)

// packs is what a block must become smaller by to be worth it, as 1 of so many: reading it costs more.
const packs = 8

// packBuffers hold packed payloads that are read.
var packBuffers = sync.Pool{New: func() any { b := make([]byte, MaxData); return &b }}

var codec = zstdcodec.New(zstdcodec.Limits{Size: MaxData},
	zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(MaxData))

// pack returns a block as a frame of Zstandard (RFC 8878); nil if that is not worth it.
func pack(data []byte) []byte {
	if len(data) <= align {
		return nil
	}
	out := codec.Compress(make([]byte, 0, len(data)), data)
	if padded(int64(len(out))) > padded(int64(len(data)))*(packs-1)/packs {
		return nil
	}
	return out
}

// unpack returns the block, in buf if it fits into its capacity.
func unpack(packed, buf []byte) ([]byte, error) {
	data, err := codec.Decompress(buf[:0], packed)
	if err == nil && len(data) > MaxData {
		err = errs.E(errs.TooLarge, "unpack", "", "%d bytes", len(data))
	}
	return data, err
}
