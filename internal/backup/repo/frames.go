package repo

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/unum-os/unum/internal/base/zstdcodec"
)

// A compressed part is a valid input for zstd -d. It is cut into frames that are compressed and checked separately, so
// that a reader needs only the frames that it wants, and damage costs only the frames that it touches.
//
//	table           a skippable frame with the offset of each frame's header, and then the part's end
//	header, frame   repeated; the header is a skippable frame
//
// The table only saves reading: a reader trusts nothing but a header's checksum, and can search for the headers.
//
// Each header also names the part before its own, so that a reader without the archive's seal never joins the parts
// of two streams.

const (
	// frameSize is how many bytes of an archive go into one frame.
	frameSize = 256 << 10
	// indexFrameSize is the same for a file index, of which a reader needs only a few pages.
	indexFrameSize = 64 << 10
	// skippableSize is what precedes the content of a skippable frame, in bytes: a magic number and a length.
	skippableSize = 8
	// frameSumSize is how many bytes of a SHA-256 a frame's header has.
	frameSumSize = 16
	// tagSize is the size of a part's tag in bytes.
	tagSize = sha256.Size / 2
	// frameHeaderSize is the size of a frame's header in bytes. It has the checksum, and then the frame's number, its
	// compressed size, the plain size of the whole part, and the tag of the previous part.
	frameHeaderSize = skippableSize + frameSumSize + 3*4 + tagSize
)

// Magic numbers of skippable zstd frames.
const (
	tableMagic  = 0x184D2A50
	headerMagic = 0x184D2A51
)

var le = binary.LittleEndian

var codec = zstdcodec.New(zstdcodec.Limits{Size: frameSize, Encoders: transfers, Decoders: transfers}, zstd.WithWindowSize(frameSize))

// framing compresses and decompresses one part.
type framing struct {
	place     string // enters each checksum, so that a frame is valid only in its own archive and part
	frameSize int
	previous  []byte // the tag of the part before; empty if there is none, or if the reader does not know it
}

func (r *Repository) framing(dir string, p part, previous string) framing {
	f := framing{place: fmt.Sprint(dir, p.number, p.tag, p.kind), frameSize: r.frameSize}
	f.previous, _ = hex.DecodeString(previous) // part.UnmarshalText has checked it
	if p.kind == kindFileIndex {
		f.frameSize = min(f.frameSize, indexFrameSize)
	}
	return f
}

func (f framing) sum(covered []byte) []byte {
	h := sha256.New()
	h.Write([]byte(f.place))
	h.Write(covered)
	return h.Sum(nil)[:frameSumSize]
}

func (f framing) frames(plainSize int) int { return (plainSize + f.frameSize - 1) / f.frameSize }

func tableSize(frames int) int { return skippableSize + 4*(frames+1) }

func (f framing) compress(plain []byte) []byte {
	frames := f.frames(len(plain))
	out := make([]byte, tableSize(frames), tableSize(frames)+len(plain)+frames*2*frameHeaderSize)
	le.PutUint32(out, tableMagic)
	le.PutUint32(out[4:], uint32(len(out)-skippableSize))
	for n := range frames {
		start := len(out)
		le.PutUint32(out[skippableSize+4*n:], uint32(start))
		out = append(out, make([]byte, frameHeaderSize)...)
		out = codec.Compress(out, plain[n*f.frameSize:min(len(plain), (n+1)*f.frameSize)])
		header, covered := out[start:], out[start+skippableSize+frameSumSize:]
		le.PutUint32(header, headerMagic)
		le.PutUint32(header[4:], frameHeaderSize-skippableSize)
		le.PutUint32(covered, uint32(n))
		le.PutUint32(covered[4:], uint32(len(header)-frameHeaderSize))
		le.PutUint32(covered[8:], uint32(len(plain)))
		copy(covered[12:][:tagSize], f.previous)
		copy(header[skippableSize:], f.sum(covered))
	}
	le.PutUint32(out[skippableSize+4*frames:], uint32(len(out)))
	return out
}

// frame is a frame whose checksum matches.
type frame struct {
	number     int
	partSize   int // plain
	compressed []byte
}

// parse returns the frame whose header begins b.
func (f framing) parse(b []byte) (frame, bool) {
	if len(b) < frameHeaderSize {
		return frame{}, false
	}
	covered := b[skippableSize+frameSumSize:]
	size := int(le.Uint32(covered[4:]))
	if size > len(b)-frameHeaderSize || size > 2*frameSize {
		return frame{}, false
	}
	x := frame{int(le.Uint32(covered)), int(le.Uint32(covered[8:])), b[frameHeaderSize:][:size]}
	return x, x.partSize <= partSize && x.number < f.frames(x.partSize) && bytes.HasPrefix(covered[12:], f.previous) &&
		bytes.Equal(b[skippableSize:][:frameSumSize], f.sum(b[skippableSize+frameSumSize:frameHeaderSize+size]))
}

// search returns the intact frames of a part by their numbers.
func (f framing) search(b []byte) map[int]frame {
	found := map[int]frame{}
	magic := le.AppendUint32(le.AppendUint32(nil, headerMagic), frameHeaderSize-skippableSize)
	for i := bytes.Index(b, magic); i >= 0; i = bytes.Index(b, magic) {
		if x, ok := f.parse(b[i:]); ok {
			found[x.number], b = x, b[i+frameHeaderSize+len(x.compressed):]
		} else {
			b = b[i+1:]
		}
	}
	return found
}

// expand appends a frame's plain bytes.
func (f framing) expand(out []byte, x frame) ([]byte, bool) {
	size := min(f.frameSize, x.partSize-x.number*f.frameSize)
	plain, err := codec.Decompress(make([]byte, 0, size), x.compressed)
	if err != nil || len(plain) != size {
		return nil, false
	}
	return append(out, plain...), true
}

// decompress returns a whole part.
func (f framing) decompress(b []byte) (plain []byte, ok bool) {
	frames := f.search(b)
	size := frames[0].partSize
	plain = slices.Grow(plain, size)
	for n := range f.frames(size) {
		if frames[n].partSize != size {
			return nil, false
		}
		if plain, ok = f.expand(plain, frames[n]); !ok {
			return nil, false
		}
	}
	return plain, ok
}
