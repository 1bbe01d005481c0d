package mirror

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"slices"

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

// putChunk stores a chunk and returns its number. It is garbage until a node or a hold refers to it.
func (s *store) putChunk(data []byte) uint64 {
	if data = bytes.TrimRight(data, "\x00"); len(data) == 0 {
		return 0
	}
	s.lastChunk++
	s.lengths[s.lastChunk], s.bytes = int32(len(data)), s.bytes+int64(len(data))
	s.write(func(b *pebble.Batch) error {
		return errors.Join(b.Set(key(tagLength, s.lastChunk, ""), wire.MustMarshal(len(data)), nil), b.Set(key(tagChunk, s.lastChunk, ""), data, nil))
	})
	return s.lastChunk
}

func (s *store) putContent(data []byte) *content {
	c := &content{Size: uint64(len(data))}
	for chunk := range slices.Chunk(data, chunkSize) {
		c.Chunks = append(c.Chunks, s.putChunk(chunk))
	}
	return c
}

func (s *store) getChunk(chunk uint64, f func([]byte)) error {
	return s.use(func(db *pebble.DB) error {
		data, closer, err := db.Get(key(tagChunk, chunk, ""))
		if err != nil {
			return errs.E(errs.Corrupt, "read offline cache", "", "%w", err)
		}
		f(data)
		return closer.Close()
	})
}

// read fills p from off, preferring the buffers. It needs no lock if c is held.
func (s *store) read(c *content, buffers map[int][]byte, p []byte, off uint64) (int, error) {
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
func (s *store) writeTo(w io.Writer, c *content) error {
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
func (s *store) startsWith(c *content, prefixes ...string) bool {
	var head [16]byte
	n, err := s.read(c, nil, head[:], 0)
	return err == nil && slices.ContainsFunc(prefixes, func(p string) bool { return bytes.HasPrefix(head[:n], []byte(p)) })
}

// equal reports whether two contents are known to be equal. It reads at most maxBase bytes of each.
func (s *store) equal(a, b *content) bool {
	var x, y bytes.Buffer
	return a != nil && b != nil && a.Size == b.Size && a.Size <= maxBase && s.writeTo(&x, a) == nil && s.writeTo(&y, b) == nil && bytes.Equal(x.Bytes(), y.Bytes())
}

// hold protects content from the sweep until release.
func (m *Mirror) hold(c *content) *content {
	m.store.held[c]++
	return c
}

// release takes the lock itself.
func (m *Mirror) release(cs ...*content) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range cs {
		if m.store.held[c]--; m.store.held[c] == 0 {
			delete(m.store.held, c)
		}
	}
}

// edit is called before a node's content changes.
func (m *Mirror) edit(n *node) {
	m.Undo.changingContent(n)
	m.pinBase(n)
	if n.buffers == nil {
		n.Cur.Data = &content{n.Cur.Data.Size, slices.Clone(n.Cur.Data.Chunks)}
		n.buffers, m.store.buffered[n] = map[int][]byte{}, true
	}
	n.Cur.Edit = m.tick()
	m.modified(n)
}

// buffer returns a chunk of an edited node for changing.
func (m *Mirror) buffer(n *node, i int) ([]byte, error) {
	if b, ok := n.buffers[i]; ok {
		return b, nil
	}
	b := make([]byte, m.store.lengths[n.Cur.Data.chunk(i)])
	if _, err := m.store.read(n.Cur.Data, nil, b, uint64(i)*chunkSize); err != nil {
		return nil, err
	}
	n.buffers[i] = b
	m.store.buffers++
	return b, nil
}

func (m *Mirror) write(n *node, off uint64, data []byte) error {
	if err := m.checkSpace(len(data)); err != nil {
		return err
	}
	m.edit(n)
	for len(data) > 0 {
		i, from := int(off/chunkSize), int(off%chunkSize)
		b, err := m.buffer(n, i)
		if err != nil {
			return err
		}
		b = append(b, make([]byte, max(min(from+len(data), chunkSize)-len(b), 0))...)
		done := copy(b[from:], data)
		n.buffers[i], off, data = b, off+uint64(done), data[done:]
		n.resize(max(n.Cur.Data.Size, off))
	}
	if m.store.buffers > maxBuffers {
		m.sealAll()
	}
	return nil
}

func (n *node) resize(size uint64) {
	n.Cur.Data.Size, n.Cur.Attr.Size, n.Cur.Attr.Alloc = size, size, size
}

// zero clears the bytes in [from, to).
func (m *Mirror) zero(n *node, from, to uint64) error {
	m.edit(n)
	c := n.Cur.Data
	for from < min(to, c.Size) {
		i := int(from / chunkSize)
		start := uint64(i) * chunkSize
		if from == start && to >= min(start+chunkSize, c.Size) {
			if delete(n.buffers, i); i < len(c.Chunks) {
				c.Chunks[i] = 0
			}
		} else {
			b, err := m.buffer(n, i)
			if err != nil {
				return err
			}
			clear(b[min(from-start, uint64(len(b))):min(to-start, uint64(len(b)))])
		}
		from = start + chunkSize
	}
	return nil
}

func (m *Mirror) truncate(n *node, size uint64) error {
	if size == 0 { // the old content is not needed
		m.Undo.changingContent(n)
		m.pinBase(n)
		m.setData(n, &content{})
		n.Lost, n.gap = false, 0
	}
	if err := m.zero(n, size, MaxFile); err != nil {
		return err
	}
	c := n.Cur.Data
	c.Chunks = c.Chunks[:min(len(c.Chunks), chunksOf(size))]
	n.resize(size)
	return nil
}

// setData replaces a node's content, including its buffers.
func (m *Mirror) setData(n *node, c *content) {
	n.Cur.Data, n.buffers = c, nil
	delete(m.store.buffered, n)
	m.modified(n)
}

// seal stores a node's buffers. Its content may be shared afterwards.
func (m *Mirror) seal(n *node) {
	if n.buffers == nil {
		return
	}
	c := n.Cur.Data
	for _, i := range slices.Sorted(maps.Keys(n.buffers)) {
		c.Chunks = append(c.Chunks, make([]uint64, max(i+1-len(c.Chunks), 0))...)
		c.Chunks[i] = m.store.putChunk(n.buffers[i])
	}
	m.setData(n, c)
}

func (m *Mirror) sealAll() {
	for n := range m.store.buffered {
		m.seal(n)
	}
	m.store.buffers = 0
}
