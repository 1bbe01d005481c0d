package localcopy

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// chunkSize is the unit, in bytes, in which content is stored and changes are sent.
	chunkSize = 64 << 10
	// maxBuffers is how many changed chunks stay in memory.
	maxBuffers = 256
	// MaxFile is the size of the largest file that is available offline. Its extents fit into one commit.
	MaxFile = 8 << 30
)

// content is the bytes of a file. Chunks are immutable and shared between versions. Chunk 0, and whatever lies beyond
// a chunk's or the list's end, reads as zeros.
type content struct {
	Size   uint64   `cbor:"1,keyasint"`
	Chunks []uint64 `cbor:"2,keyasint,omitempty"`
}

func chunksOf(size uint64) int { return int((size + chunkSize - 1) / chunkSize) }

func (c *content) chunk(i int) uint64 {
	if c == nil || i >= len(c.Chunks) {
		return 0
	}
	return c.Chunks[i]
}

// chunkStore keeps the chunks of all cached and changed content, and knows which content is in use outside the nodes.
type chunkStore struct {
	mu    *sync.Mutex // Copy.mu
	store *store

	lengths   map[uint64]int32 // of all chunks
	lastChunk uint64
	bytes     int64            // the sum of lengths
	held      map[*content]int // counts the calls of hold
}

func newChunkStore(mu *sync.Mutex, s *store) *chunkStore {
	return &chunkStore{mu: mu, store: s, lengths: map[uint64]int32{}, held: map[*content]int{}}
}

func (s *chunkStore) loadLength(chunk uint64, data []byte) error {
	var n int32
	err := wire.Unmarshal(data, &n)
	s.lengths[chunk], s.lastChunk, s.bytes = n, chunk, s.bytes+int64(n)
	return err
}

// length returns the stored bytes of a chunk, which lack its trailing zeros.
func (s *chunkStore) length(chunk uint64) int32 { return s.lengths[chunk] }

// usage returns the bytes of all chunks, including garbage.
func (s *chunkStore) usage() int64 { return s.bytes }

// putChunk stores a chunk and returns its number. It is garbage until a node or a hold refers to it.
func (s *chunkStore) putChunk(data []byte) uint64 {
	if data = bytes.TrimRight(data, "\x00"); len(data) == 0 {
		return 0
	}
	s.lastChunk++
	s.lengths[s.lastChunk], s.bytes = int32(len(data)), s.bytes+int64(len(data))
	s.store.write(func(b *pebble.Batch) error {
		return errors.Join(b.Set(key(tagLength, s.lastChunk, ""), wire.MustMarshal(len(data)), nil), b.Set(key(tagChunk, s.lastChunk, ""), data, nil))
	})
	return s.lastChunk
}

func (s *chunkStore) putContent(data []byte) *content {
	c := &content{Size: uint64(len(data))}
	for chunk := range slices.Chunk(data, chunkSize) {
		c.Chunks = append(c.Chunks, s.putChunk(chunk))
	}
	return c
}

func (s *chunkStore) getChunk(chunk uint64, f func([]byte)) error {
	return s.store.use(func(db *pebble.DB) error {
		data, closer, err := db.Get(key(tagChunk, chunk, ""))
		if err != nil {
			return errs.E(errs.Corrupt, "read offline cache", "", "%w", err)
		}
		f(data)
		return closer.Close()
	})
}

// read fills p from off, preferring the buffers. It needs no lock if c is held.
func (s *chunkStore) read(c *content, buffers map[int][]byte, p []byte, off uint64) (int, error) {
	p = p[:min(uint64(len(p)), c.Size-min(off, c.Size))]
	for n := 0; n < len(p); {
		i, from := int((off+uint64(n))/chunkSize), int((off+uint64(n))%chunkSize)
		part := p[n:min(len(p), n+chunkSize-from)]
		fill := func(data []byte) { clear(part[copy(part, data[min(from, len(data)):]):]) }
		if data, ok := buffers[i]; ok || c.chunk(i) == 0 {
			fill(data)
		} else if err := s.getChunk(c.chunk(i), fill); err != nil {
			return n, err
		}
		n += len(part)
	}
	return len(p), nil
}

// writeTo writes held content.
func (s *chunkStore) writeTo(w io.Writer, c *content) error {
	buf := make([]byte, min(c.Size, chunkSize))
	for off := uint64(0); off < c.Size; off += chunkSize {
		n, err := s.read(c, nil, buf, off)
		if err == nil {
			_, err = w.Write(buf[:n])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// startsWith reports whether content begins with one of the prefixes, which have at most 16 bytes.
func (s *chunkStore) startsWith(c *content, prefixes ...string) bool {
	var head [16]byte
	n, err := s.read(c, nil, head[:], 0)
	return err == nil && slices.ContainsFunc(prefixes, func(p string) bool { return bytes.HasPrefix(head[:n], []byte(p)) })
}

// equal reports whether two contents are known to be equal. It reads at most maxBase bytes of each.
func (s *chunkStore) equal(a, b *content) bool {
	var x, y bytes.Buffer
	return a != nil && b != nil && a.Size == b.Size && a.Size <= maxBase && s.writeTo(&x, a) == nil && s.writeTo(&y, b) == nil && bytes.Equal(x.Bytes(), y.Bytes())
}

// hold protects content from the sweep until release.
func (s *chunkStore) hold(c *content) *content {
	s.held[c]++
	return c
}

// release ends holds. It takes Copy.mu itself.
func (s *chunkStore) release(cs ...*content) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range cs {
		if s.held[c]--; s.held[c] == 0 {
			delete(s.held, c)
		}
	}
}

// extend appends data to held content that ends at a chunk boundary. It takes Copy.mu itself.
func (s *chunkStore) extend(c *content, data []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.store.checkSpace(len(data))
	for ; err == nil && len(data) > 0; data = data[min(chunkSize, len(data)):] {
		c.Chunks = append(c.Chunks, s.putChunk(data[:min(chunkSize, len(data))]))
	}
	return err
}

func (s *chunkStore) isSQLite(data *content) bool {
	return s.startsWith(data, "SQLite format 3\x00")
}

// sweep deletes the chunks of all content that is neither held nor passed to mark by markLive.
func (s *chunkStore) sweep(markLive func(mark func(*content))) {
	live := make(map[uint64]bool, len(s.lengths))
	mark := func(c *content) {
		if c != nil {
			for _, chunk := range c.Chunks {
				live[chunk] = true
			}
		}
	}
	markLive(mark)
	for c := range s.held {
		mark(c)
	}
	for chunk, length := range s.lengths {
		if !live[chunk] {
			s.store.put(tagLength, chunk, "", nil)
			s.store.put(tagChunk, chunk, "", nil)
			s.bytes -= int64(length)
			delete(s.lengths, chunk)
		}
	}
}
