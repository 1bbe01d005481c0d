// Package buffer reuses the memory of blocks. Touching a new MiB costs more than copying or hashing one.
//
// A Buffer counts its references, and its memory is reused when the last one is released. The rules are:
//
//   - Whoever creates a buffer has one reference, and fills Data before sharing it. Nobody changes it afterwards.
//   - A function that is passed a buffer may read it until it returns. To read it for longer, it calls Retain first.
//   - In doubt, do not release. The garbage collector frees a buffer whose references are never all released.
//
// In tests, the last Release overwrites the memory, so that a use after it fails a checksum or a comparison.
package buffer

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// size is the length of the pooled memory.
const size = ids.MaxBlock

var pool = sync.Pool{New: func() any { return new([size]byte) }}

// Buffer is bytes with a count of references. Its methods may be called concurrently.
type Buffer struct {
	// Data may be shortened or appended to within its capacity until the buffer is shared.
	Data []byte

	memory *[size]byte // nil if Data is not from the pool
	refs   atomic.Int32
}

// New returns a buffer of n bytes. They may be those of an earlier buffer, so the caller overwrites all that it uses.
func New(n int) *Buffer {
	if n <= size/2 || n > size { // a small one would waste most of the pooled memory
		return Of(make([]byte, n))
	}
	memory := pool.Get().(*[size]byte)
	b := Of(memory[:n:n])
	b.memory = memory
	return b
}

// Of returns a buffer for data whose memory is never reused.
func Of(data []byte) *Buffer {
	b := &Buffer{Data: data}
	b.refs.Store(1)
	return b
}

// Retain adds a reference. The caller must have one, or have been passed the buffer by somebody who has.
func (b *Buffer) Retain() {
	if b.refs.Add(1) <= 1 {
		panic("buffer: retained after its last release")
	}
}

// Release gives up one reference. The caller must not use Data, or any slice of it, afterwards.
func (b *Buffer) Release() {
	switch refs := b.refs.Add(-1); {
	case refs < 0:
		panic("buffer: released more often than retained")
	case refs == 0 && b.memory != nil:
		if testing.Testing() {
			poison(b.memory[:])
		}
		pool.Put(b.memory)
	}
}

func poison(memory []byte) {
	memory[0] = 0xdb
	for n := 1; n < len(memory); n *= 2 {
		copy(memory[n:], memory[:n])
	}
}
