package blockrange

import (
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// longRead is the length from which a single read counts as sequential. The kernel's reads ahead arrive out of order.
	longRead = 256 << 10
	// longRun is how many bytes adjacent reads must cover to count as sequential. Fewer occur by chance.
	longRun = 64 << 10
	// streamBits gives the number of recent reads that Streams remembers, as a power of two.
	streamBits = 7
	// runBits is how many bits of a remembered read hold the length of its run. The others identify where it ended.
	runBits = 17
)

// Streams recognizes sequential reads of files. A wrong guess costs only speed. The zero value is ready, and its methods
// may be called concurrently.
type Streams struct {
	ends [1 << streamBits]atomic.Uint64
}

// Access is how a file is being read.
type Access struct {
	Sequential bool
	FileSize   uint64
}

// Classify records a read of [off, end) in a file of that size.
func (s *Streams) Classify(ino ids.Inode, off, end, size uint64) Access {
	if size <= ids.MaxBlock {
		return Access{true, size}
	}
	run := end - off
	slot, key := s.slot(ino, off)
	was := slot.Load()
	continues := was>>runBits == key>>runBits
	if continues {
		run += was & (1<<runBits - 1)
	}
	slot, key = s.slot(ino, end)
	slot.Store(key>>runBits<<runBits | min(run, longRun))
	return Access{continues && run >= longRun || run >= longRead, size}
}

func (s *Streams) slot(ino ids.Inode, off uint64) (*atomic.Uint64, uint64) {
	const golden = 0x9e3779b97f4a7c15 // Fibonacci hashing
	key := ((uint64(ino)+1)*golden + off) * golden
	return &s.ends[key>>(64-streamBits)], key
}

// Expected returns Range.Expected for a part of an extent of that length. The part ends at end in the file.
func (a Access) Expected(extentLen uint32, end uint64) uint32 {
	switch {
	case !a.Sequential:
		return 0
	case a.FileSize <= ids.MaxBlock || end == a.FileSize: // small files and the ends of files share blocks, and are read together
		return ids.MaxBlock
	}
	return extentLen
}
