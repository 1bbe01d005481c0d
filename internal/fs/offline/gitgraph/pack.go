package gitgraph

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"io"
	"sort"
)

// The layout of a pack and its index, from gitformat-pack(5).
const (
	indexHeader = "\xfftOc\x00\x00\x00\x02"
	idsOffset   = 8 + 256*4 // after the header and the fan-out table
	largeOffset = 1 << 31   // marks a position in the table of 64-bit offsets
	typeCommit  = 1         // a whole commit
	typeOffset  = 6         // a delta whose base is a distance away
	typeRef     = 7         // a delta that names its base
	defaultCopy = 0x10000   // the bytes that a delta copies if it gives no size
	maxChain    = 64        // of deltas; Git's default is 50
)

type pack struct {
	graph       *Graph
	index, data io.ReaderAt
	idSize      int
}

// find returns the offset of an object, or 0.
func (p pack) find(id []byte) int64 {
	read := func(off, size int) []byte {
		b := make([]byte, size)
		if n, _ := p.index.ReadAt(b, int64(off)); n < size {
			clear(b)
		}
		return b
	}
	word := func(off int) int { return int(binary.BigEndian.Uint32(read(off, 4))) }
	if !p.graph.spend() || string(read(0, len(indexHeader))) != indexHeader {
		return 0
	}
	count := word(idsOffset - 4)
	i, found := sort.Find(count, func(i int) int { return bytes.Compare(id, read(idsOffset+i*len(id), len(id))) })
	if !found {
		return 0
	}
	offsets := idsOffset + count*(len(id)+4)
	off := word(offsets + 4*i)
	if off >= largeOffset {
		return int64(binary.BigEndian.Uint64(read(offsets+4*count+8*(off-largeOffset), 8)))
	}
	return int64(off)
}

// commit returns the commit at an offset, or nil. It follows at most depth deltas.
func (p pack) commit(off int64, depth int) []byte {
	if off <= 0 || depth < 0 || !p.graph.spend() {
		return nil
	}
	r := bufio.NewReader(from(p.data, off))
	header, err := binary.ReadUvarint(r)
	if err != nil {
		return nil
	}
	switch header >> 4 & 7 {
	case typeCommit:
		return inflate(r)
	case typeOffset:
		distance := int64(-1)
		for b := byte(0x80); b&0x80 != 0 && distance < off; distance = (distance+1)<<7 | int64(b&0x7f) {
			b, _ = r.ReadByte() // inflate fails too
		}
		return patch(p.commit(off-distance, depth-1), inflate(r))
	case typeRef:
		id := make([]byte, p.idSize)
		_, _ = io.ReadFull(r, id) // likewise
		return patch(p.commit(p.find(id), depth-1), inflate(r))
	}
	return nil
}

// patch applies a delta, or returns nil.
func patch(base, delta []byte) (out []byte) {
	r := bytes.NewBuffer(delta)
	baseSize, _ := binary.ReadUvarint(r)
	size, err := binary.ReadUvarint(r)
	if err != nil || base == nil || baseSize != uint64(len(base)) || size > maxObject {
		return nil
	}
	number := func(present byte) (n int) { // the bits say which of its bytes follow
		for shift := 0; present != 0; shift, present = shift+8, present>>1 {
			if present&1 != 0 {
				b, _ := r.ReadByte()
				n |= int(b) << shift
			}
		}
		return n
	}
	for r.Len() > 0 && uint64(len(out)) <= size {
		if op := r.Next(1)[0]; op&0x80 == 0 {
			out = append(out, r.Next(int(op))...)
		} else if off, n := number(op&0xf), cmp.Or(number(op>>4&7), defaultCopy); off+n <= len(base) {
			out = append(out, base[off:off+n]...)
		} else {
			return nil
		}
	}
	if uint64(len(out)) != size {
		return nil
	}
	return out
}
