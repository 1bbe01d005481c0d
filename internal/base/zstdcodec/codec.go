// Package zstdcodec compresses data whose original will be dropped, as frames of Zstandard (RFC 8878).
//
// All replicas use the same encoder, and checksums cover only its output, so one fault in it could lose every copy.
// Each frame is therefore decoded and compared once. If the result differs, the frame holds the data uncompressed.
package zstdcodec

import (
	"bytes"
	"encoding/binary"
	"log/slog"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"
)

// Codec compresses and decompresses pieces of a bounded size. It is safe for concurrent use.
type Codec struct {
	// They are created at their first use, because each holds some megabytes.
	encoder func() encoder
	decoder func() *zstd.Decoder
}

// encoder is a *zstd.Encoder, or in tests a faulty one.
type encoder interface {
	EncodeAll(plain, dst []byte) []byte
}

// Limits bound a codec's memory and its use of processors.
type Limits struct {
	Size               uint64 // of a piece before compression, in bytes
	Encoders, Decoders int    // how many pieces are worked on at once; 0 means one for each processor
}

// New returns a codec. Invalid options panic at its first use.
func New(l Limits, options ...zstd.EOption) *Codec {
	return &Codec{
		encoder: sync.OnceValue(func() encoder {
			return must(zstd.NewWriter(nil, append(options, zstd.WithEncoderConcurrency(l.Encoders))...))
		}),
		decoder: sync.OnceValue(func() *zstd.Decoder {
			return must(zstd.NewReader(nil, zstd.WithDecoderMaxMemory(l.Size), zstd.WithDecoderConcurrency(l.Decoders)))
		}),
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err) // the options are constant
	}
	return v
}

// scratch holds the buffers into which frames are decoded for the comparison.
var scratch = sync.Pool{New: func() any { return new([]byte) }}

// Compress appends a frame to dst from which Decompress restores plain. The frame can be larger than plain.
func (c *Codec) Compress(dst, plain []byte) []byte {
	out := c.encoder().EncodeAll(plain, dst)
	buf := scratch.Get().(*[]byte)
	defer scratch.Put(buf)
	decoded, err := c.Decompress((*buf)[:0], out[len(dst):])
	if err == nil && bytes.Equal(decoded, plain) {
		*buf = decoded
		return out
	}
	// A codec belongs to the process, not to a node, and so does the fault.
	slog.Warn("compressed data did not decode to its original, which is kept uncompressed", "bytes", len(plain), "err", err)
	return appendUncompressed(out[:len(dst)], plain)
}

// Decompress appends the content of frames to dst. It fails if that exceeds the codec's limit.
func (c *Codec) Decompress(dst, frames []byte) ([]byte, error) {
	return c.decoder().DecodeAll(frames, dst)
}

const (
	// frameStart is the magic number, and the descriptor of a single segment whose size follows in four bytes.
	frameStart = "\x28\xb5\x2f\xfd\xa0"
	// maxBlock is the format's limit for a block of a frame, in bytes.
	maxBlock = 128 << 10
)

// appendUncompressed appends a frame of raw blocks, without the library's help.
func appendUncompressed(dst, plain []byte) []byte {
	dst = binary.LittleEndian.AppendUint32(append(slices.Grow(dst, len(plain)), frameStart...), uint32(len(plain)))
	for last := false; !last; {
		n := min(len(plain), maxBlock)
		header := n << 3
		if last = n == len(plain); last {
			header |= 1
		}
		dst = append(append(dst, byte(header), byte(header>>8), byte(header>>16)), plain[:n]...)
		plain = plain[n:]
	}
	return dst
}
