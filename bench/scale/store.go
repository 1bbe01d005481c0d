package main

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"github.com/unum-os/unum/internal/member/datadir"
)

// The layout is that of a store from before the index; see "Segments" in docs/internals/formats.md.
const (
	headerSize   = 4096                            // bytes before a segment's first record
	blockSize    = 1 << 20                         // bytes of each block
	recordSize   = 64 + blockSize                  // with its header
	records      = 64                              // in each segment
	segmentSize  = headerSize + records*recordSize // bytes
	firstSegment = 100                             // above those that a new node has written
)

var le = binary.LittleEndian

func withChecksum(b []byte) []byte {
	return le.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
}

// fillReleased appends segments and an empty one to a store. They have valid headers and index files, but their records
// are holes, so each takes 8 KiB. No file refers to their blocks.
func fillReleased(data datadir.Dir, gb int) error {
	dir, n := data.Join(datadir.DirBlocks), gb*1e9/segmentSize
	existing, _ := filepath.Glob(filepath.Join(dir, "*.seg"))
	if len(existing) == 0 || len(existing) >= firstSegment {
		return fmt.Errorf("%s has %d segments; want a small store that is not empty", dir, len(existing))
	}
	first, err := os.ReadFile(existing[0])
	if err != nil || len(first) < headerSize {
		return errors.Join(err, fmt.Errorf("%s has no header", existing[0]))
	}
	id := first[16:32]
	for i := 0; i <= n && err == nil; i++ {
		number := uint64(firstSegment + i)
		path := segmentPath(dir, number)
		if err = os.WriteFile(path+".seg", header(id, number), 0o600); i < n {
			err = errors.Join(err, os.Truncate(path+".seg", segmentSize), os.WriteFile(path+".idx", index(id, number), 0o600))
		}
	}
	return err
}

func segmentPath(dir string, number uint64) string {
	return filepath.Join(dir, fmt.Sprintf("%016x", number))
}

func header(id []byte, number uint64) []byte {
	previous, length := number-1, uint32(segmentSize)
	if number == firstSegment {
		previous, length = 0, 0
	}
	b := le.AppendUint32(le.AppendUint32([]byte("UNUMSEG\n"), 2), headerSize)
	b = le.AppendUint32(le.AppendUint64(le.AppendUint64(append(b, id...), number), previous), length)
	b = withChecksum(append(b, make([]byte, 8)...))
	page := make([]byte, headerSize)
	copy(page, b)
	copy(page[headerSize/2:], b)
	return page
}

func index(id []byte, number uint64) []byte {
	b := le.AppendUint32(le.AppendUint32([]byte("UNUMIDX\n"), 2), records)
	b = le.AppendUint64(le.AppendUint64(append(b, id...), number), segmentSize)
	for i := range uint32(records) {
		var name [32]byte
		rand.Read(name[:])
		b = le.AppendUint32(le.AppendUint32(le.AppendUint32(append(b, name[:]...), headerSize+i*recordSize), blockSize), 0)
	}
	return withChecksum(b)
}
