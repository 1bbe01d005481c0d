package zstdcodec

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"
)

const limit = 1 << 20

func text(n int) []byte {
	rng := rand.New(rand.NewPCG(1, 2))
	var b []byte
	for len(b) < n {
		b = fmt.Appendf(b, "2026-01-%02d GET /files/%d status=%d bytes=%d\n", rng.IntN(28), rng.IntN(5000), 200+rng.IntN(3), rng.IntN(1<<16))
	}
	return b[:n]
}

type encoderFunc func(plain, dst []byte) []byte

func (f encoderFunc) EncodeAll(plain, dst []byte) []byte { return f(plain, dst) }

func TestFaultyEncoderLosesNothing(t *testing.T) {
	sound := New(Limits{Size: limit}, zstd.WithEncoderCRC(false))
	encode := sound.encoder().EncodeAll
	for fault, faulty := range map[string]encoderFunc{
		"wrong byte": func(plain, dst []byte) []byte {
			plain = slices.Clone(plain)
			plain[len(plain)/2]++
			return encode(plain, dst)
		},
		"lost end":      func(plain, dst []byte) []byte { return encode(plain[:len(plain)-1], dst) },
		"invalid frame": func(plain, dst []byte) []byte { out := encode(plain, dst); return out[:len(out)-1] },
	} {
		c := &Codec{func() encoder { return faulty }, sound.decoder}
		for _, size := range []int{1, 5000, maxBlock, maxBlock + 1, limit} {
			plain := text(size)
			frame, kept := bytes.CutPrefix(c.Compress([]byte("before"), plain), []byte("before"))
			if got, err := sound.Decompress(nil, frame); !kept || err != nil || !bytes.Equal(got, plain) {
				t.Errorf("%s, %d bytes: kept the prefix: %v; decoded %d bytes: %v", fault, size, kept, len(got), err)
			}
		}
	}
}

func TestSoundFramesStayCompressed(t *testing.T) {
	c := New(Limits{Size: limit})
	for _, size := range []int{0, limit, 5000} {
		plain := text(size)
		if got, want := c.Compress([]byte("before"), plain), c.encoder().EncodeAll(plain, []byte("before")); !bytes.Equal(got, want) {
			t.Errorf("%d bytes became %d, want the encoder's %d", size, len(got), len(want))
		}
	}
}

// BenchmarkCompress shows what the comparison costs at the level of blocks.
func BenchmarkCompress(b *testing.B) {
	c := New(Limits{Size: limit}, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(limit))
	noise := make([]byte, limit)
	rand.NewChaCha8([32]byte{}).Read(noise)
	for _, input := range []struct {
		name  string
		plain []byte
	}{{"text", text(limit)}, {"noise", noise}} {
		out := make([]byte, 0, 2*limit)
		measure := func(name string, compress func()) {
			b.Run(input.name+"/"+name, func(b *testing.B) {
				b.SetBytes(limit)
				for b.Loop() {
					compress()
				}
			})
		}
		measure("unchecked", func() { c.encoder().EncodeAll(input.plain, out) })
		measure("checked", func() { c.Compress(out, input.plain) })
	}
}
