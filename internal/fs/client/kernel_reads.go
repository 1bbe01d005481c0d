package client

import (
	"cmp"
	"context"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

// dropAroundEvery is shorter than the time between a session's expiry here and at the leader.
const dropAroundEvery = 200 * time.Millisecond

// byteRange has n bytes from off, or all if n is 0.
type byteRange struct{ off, n int64 }

// beginRead records the pages of a read of [from, to) until endRead.
func (in *inode) beginRead(from, to uint64) byteRange {
	mask := uint64(os.Getpagesize() - 1)
	from, to = from&^mask, (to+mask)&^mask
	r := byteRange{int64(from), int64(to - from)}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.kernel.reads = append(in.kernel.reads, r)
	return r
}

func (in *inode) endRead(r byteRange) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if i := slices.Index(in.kernel.reads, r); i >= 0 {
		in.kernel.reads = slices.Delete(in.kernel.reads, i, i+1)
	}
}

// aroundReads returns the ranges of a file that no read in progress covers.
func (in *inode) aroundReads() (gaps []byteRange) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.isDir() {
		return nil
	}
	slices.SortFunc(in.kernel.reads, func(a, b byteRange) int { return cmp.Compare(a.off, b.off) })
	var at int64
	for _, r := range in.kernel.reads {
		if r.off > at {
			gaps = append(gaps, byteRange{at, r.off - at})
		}
		at = max(at, r.off+r.n)
	}
	return append(gaps, byteRange{off: at})
}

// dropAroundReads keeps mappings from going stale while dropPages waits, possibly for the whole outage. The pages of a
// waiting read have no content yet, but an invalidation would stop at their locks. It repeats until ctx ends, because
// reads come and go.
func (kc *kernelCache) dropAroundReads(ctx context.Context, in *inode) {
	var running sync.Map
	for ; ctx.Err() == nil; clock.Sleep(ctx, dropAroundEvery) {
		for _, gap := range in.aroundReads() {
			if _, stuck := running.LoadOrStore(gap, nil); stuck {
				continue
			}
			go func() {
				defer running.Delete(gap)
				_ = kc.invalidate(in, gap.off, gap.n) // dropPages repeats it and reports errors
			}()
		}
	}
}
