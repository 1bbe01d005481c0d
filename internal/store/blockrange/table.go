package blockrange

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// PageSize is how many bytes of a block share a checksum: the smallest read of a database or a virtual machine.
	PageSize = 4096
	sumSize  = 4 // bytes of a checksum in a Table
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func nameSum(name ids.BlockName) uint32 { return crc32.Checksum(name[:], castagnoli) }

func sumAt(nameSum uint32, from int, data []byte) uint32 {
	return crc32.Update(nameSum^uint32(from), castagnoli, data)
}

// Sum returns the checksum of the bytes that a block has from a position on.
func Sum(name ids.BlockName, from int, data []byte) uint32 { return sumAt(nameSum(name), from, data) }

// Table holds the Sum of each page of a block, little endian. The last page may be short.
type Table []byte

// TableSize returns the length of the Table of a block that has size bytes.
func TableSize(size int) int { return (size + PageSize - 1) / PageSize * sumSize }

// NewTable computes a block's Table. The caller must know that data is the block of that name.
func NewTable(name ids.BlockName, data []byte) Table {
	t, seed := make(Table, 0, TableSize(len(data))), nameSum(name)
	for at := 0; at < len(data); at += PageSize {
		t = binary.LittleEndian.AppendUint32(t, sumAt(seed, at, data[at:min(at+PageSize, len(data))]))
	}
	return t
}

// Stored is a block in a file.
type Stored struct {
	Name  ids.BlockName
	File  io.ReaderAt
	Off   int64 // of the block's first byte
	Size  int
	Table Table // nil: it follows the block in the file
}

// Read fills dst with the block's bytes from a position on. It reads and verifies only the pages that they touch.
// It fails with class Invalid if the block lacks that range, Corrupt or IO. dst is undefined then.
func (s Stored) Read(from int, dst []byte) error {
	end := from + len(dst)
	if from < 0 || end > s.Size {
		return errs.E(errs.Invalid, "", "", "bytes %d to %d are outside a block of %d", from, end, s.Size)
	}
	if len(dst) == 0 {
		return nil
	}
	lo, hi := from/PageSize*PageSize, min((end+PageSize-1)/PageSize*PageSize, s.Size)
	first, last := TableSize(lo), TableSize(hi)
	pages, spare := dst, 0
	if hi-lo > len(dst) {
		spare = hi - lo
	}
	buf := NewBuffer(spare + last - first)
	defer buf.Release()
	if spare > 0 {
		pages = buf.Bytes[:spare]
	}
	if err := s.readFull(pages, lo); err != nil {
		return err
	}
	sums := buf.Bytes[spare:]
	if s.Table != nil {
		sums = s.Table[first:last]
	} else if err := s.readFull(sums, s.Size+first); err != nil {
		return err
	}
	seed, at := nameSum(s.Name), lo
	for page := range slices.Chunk(pages, PageSize) {
		if got, want := sumAt(seed, at, page), binary.LittleEndian.Uint32(sums); got != want {
			return errs.E(errs.Corrupt, "", "", "page %d has checksum %08x, want %08x", at/PageSize, got, want)
		}
		at, sums = at+PageSize, sums[sumSize:]
	}
	if spare > 0 {
		copy(dst, pages[from-lo:])
	}
	return nil
}

func (s Stored) readFull(b []byte, at int) error {
	switch n, err := s.File.ReadAt(b, s.Off+int64(at)); {
	case n == len(b):
		return nil
	case err == nil || err == io.EOF:
		return errs.E(errs.Corrupt, "", "", "the file ends within the block")
	default:
		return &errs.Error{Class: errs.IO, Err: err}
	}
}

// Buffer is reusable memory with undefined content.
type Buffer struct{ Bytes []byte }

var buffers = sync.Pool{New: func() any { return new(Buffer) }}

// NewBuffer returns a buffer of n bytes. One that is never released is left to the garbage collector.
func NewBuffer(n int) *Buffer {
	b := buffers.Get().(*Buffer)
	b.Bytes = slices.Grow(b.Bytes[:0], n)[:n]
	return b
}

// Release ends the use of the buffer.
func (b *Buffer) Release() { buffers.Put(b) }
