package segment

import (
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/unum-os/unum/internal/base/errs"
)

// packs is what a block must become smaller by to be worth it, as 1 of so many: reading it costs more.
const packs = 8

// packBuffers hold packed payloads that are read.
var packBuffers = sync.Pool{New: func() any { b := make([]byte, MaxData); return &b }}

// They are made at the first use: each holds some megabytes.
var (
	packer = sync.OnceValue(func() *zstd.Encoder {
		e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(MaxData))
		if err != nil {
			panic(err) // these options are right
		}
		return e
	})
	unpacker = sync.OnceValue(func() *zstd.Decoder {
		d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(MaxData))
		if err != nil {
			panic(err)
		}
		return d
	})
)

// pack returns a block as a frame of Zstandard (RFC 8878); nil if that is not worth it.
func pack(data []byte) []byte {
	if len(data) <= align {
		return nil
	}
	out := packer().EncodeAll(data, make([]byte, 0, len(data)))
	if padded(int64(len(out))) > padded(int64(len(data)))*(packs-1)/packs {
		return nil
	}
	return out
}

// unpack returns the block, in buf if it fits into its capacity.
func unpack(packed, buf []byte) ([]byte, error) {
	data, err := unpacker().DecodeAll(packed, buf[:0])
	if err == nil && len(data) > MaxData {
		err = errs.E(errs.TooLarge, "unpack", "", "%d bytes", len(data))
	}
	return data, err
}
