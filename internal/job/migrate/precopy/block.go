package precopy

import (
	"context"
	"iter"
	"math/bits"
	"os"
	"runtime"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/job/migrate/criu"
)

const (
	// blockSize is that of a block, in bytes: a huge page on amd64.
	blockSize = 2 << 20
	// maxWorkers bounds the threads that copy a frozen job's memory. More would only share the memory's bandwidth.
	maxWorkers = 8
)

var (
	pageSize   = os.Getpagesize()
	blockPages = blockSize / pageSize
)

// Block names one.
type Block struct {
	PID  int    `cbor:"1,keyasint"` // in the job
	Addr uint64 `cbor:"2,keyasint"`
}

// Update is a message from the Sender to the Store. The contents of its pages accompany it, in order.
type Update struct {
	Block Block   `cbor:"1,keyasint"`
	Pages pageSet `cbor:"2,keyasint"` // none: the block is no longer needed
}

// pageSet has a bit for each page of a block, of which there are at most 512.
type pageSet [8]uint64

func (s *pageSet) add(page int)      { s[page/64] |= 1 << (page % 64) }
func (s *pageSet) has(page int) bool { return s[page/64]&(1<<(page%64)) != 0 }

func (s *pageSet) count() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

func (s pageSet) and(other pageSet) pageSet {
	for i := range s {
		s[i] &= other[i]
	}
	return s
}

// runs yields the first page and the length of each sequence of adjacent pages, cut to at most longest.
func (s pageSet) runs(longest int) iter.Seq2[int, int] {
	return func(yield func(first, n int) bool) {
		for first := 0; first < blockPages; {
			n := 0
			for first+n < blockPages && n < longest && s.has(first+n) {
				n++
			}
			if n > 0 && !yield(first, n) {
				return
			}
			first += max(n, 1)
		}
	}
}

// blocksOf divides the memory of processes, which is given by their PIDs in the job. Runs may overlap.
func blocksOf(memory map[int][]criu.Run) map[Block]pageSet {
	blocks := map[Block]pageSet{}
	for pid, runs := range memory {
		for _, r := range runs {
			for addr, end := r.Addr, r.Addr+r.Size; addr < end; {
				b := Block{pid, addr &^ (blockSize - 1)}
				pages := blocks[b]
				for ; addr < end && addr-b.Addr < blockSize; addr += uint64(pageSize) {
					pages.add(int(addr-b.Addr) / pageSize)
				}
				blocks[b] = pages
			}
		}
	}
	return blocks
}

// allWorkers returns how many threads copy the memory of a frozen job.
func allWorkers() int { return min(runtime.GOMAXPROCS(0), maxWorkers) }

// inParallel calls do once for each block, until the first error. Each worker has a buffer of blockSize bytes.
func inParallel(ctx context.Context, workers int, blocks []Block, do func(b Block, buf []byte) error) error {
	g, ctx := errgroup.WithContext(ctx)
	var taken atomic.Int64
	for range min(workers, len(blocks)) {
		g.Go(func() error {
			buf := make([]byte, blockSize)
			for n := taken.Add(1); n <= int64(len(blocks)); n = taken.Add(1) {
				if err := context.Cause(ctx); err != nil {
					return err
				}
				if err := do(blocks[n-1], buf); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return g.Wait()
}
