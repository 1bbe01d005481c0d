package server

import (
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// maxQueuedRanges bounds an inlineQueue, to 1.5 MB. What does not fit stays inline until its file is idle.
	maxQueuedRanges = 1 << 16
	// maxCoveredFiles bounds inlineQueue.covered. Beyond it all are forgotten, which costs a walk of each.
	maxCoveredFiles = 1 << 14
)

// inlineLimits are the sizes, in bytes, that decide when inline data is moved without waiting for its file to be idle.
type inlineLimits struct {
	small   uint64 // a file of up to this size is left to share a block with other idle ones
	large   uint64 // overwrites of a file up to this size stay inline, because they are likely to recur, as in SQLite's log
	due     uint64 // so much is moved at once: a quarter of a memtable, so that most of it never reaches the state's tables
	step    uint64 // the most that is moved at once
	backlog uint64 // with so much waiting, clients are asked to store blocks themselves
}

// newInlineLimits scales with Config.FoldBlock, whose default gives 32 KiB and 4, 2, 8 and 32 MiB.
func newInlineLimits(foldBlock int) inlineLimits {
	b := uint64(foldBlock)
	return inlineLimits{small: b / 4, large: 32 * b, due: 16 * b, step: 64 * b, backlog: 256 * b}
}

// fileRange is a range of a file that has received inline data.
type fileRange struct {
	ino ids.Inode
	meta.Range
}

// inlineQueue lists the ranges that have received inline data during one term of this leader, the oldest first. It is
// a hint: the volume's index also lists their files, so what the queue lacks is found when a file is idle.
type inlineQueue struct {
	inlineLimits
	turn chan struct{} // held while ranges are being moved

	mu      sync.Mutex // a leaf
	ranges  []fileRange
	bytes   uint64 // of ranges
	dropped uint64 // how many ranges have left the queue
	// covered has the large files whose inline data has all passed through the queue, so that they need no walk. The
	// value is what dropped will be when their last range has left.
	covered map[ids.Inode]uint64
}

func newInlineQueue(foldBlock int) *inlineQueue {
	return &inlineQueue{inlineLimits: newInlineLimits(foldBlock), turn: make(chan struct{}, 1), covered: map[ids.Inode]uint64{}}
}

// add queues what a command has written, and reports whether a move is due.
func (q *inlineQueue) add(writes []meta.InlineWrite) (due bool) {
	if len(writes) == 0 {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, w := range writes {
		large := w.Size > q.large
		wanted := (large || w.Grew && w.Size > q.small) && len(q.ranges) < maxQueuedRanges
		if wanted {
			for _, r := range w.Ranges {
				q.ranges, q.bytes = append(q.ranges, fileRange{w.Ino, r}), q.bytes+r.End-r.Off
			}
		}
		_, covered := q.covered[w.Ino]
		if !wanted || !large || w.Older && !covered {
			delete(q.covered, w.Ino)
			continue
		}
		if len(q.covered) > maxCoveredFiles {
			clear(q.covered)
		}
		q.covered[w.Ino] = q.dropped + uint64(len(q.ranges))
	}
	return q.dueLocked()
}

// doubt records that a command may have been applied without add.
func (q *inlineQueue) doubt() {
	q.mu.Lock()
	defer q.mu.Unlock()
	clear(q.covered)
}

func (q *inlineQueue) dueLocked() bool { return q.bytes >= q.due || len(q.ranges) >= meta.MaxFolds }

// moveDue reports whether enough has been queued for a move.
func (q *inlineQueue) moveDue() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dueLocked()
}

// keepsUp reports whether the ranges are moved as fast as they come.
func (q *inlineQueue) keepsUp() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes < q.backlog && len(q.ranges) < maxQueuedRanges
}

// covers reports whether a file has no inline data outside the queue, and whether it has ranges there.
func (q *inlineQueue) covers(ino ids.Inode) (covered, queued bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	last, covered := q.covered[ino]
	return covered, last > q.dropped
}

// oldest returns a copy of the ranges of one step.
func (q *inlineQueue) oldest() []fileRange {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := 0
	for bytes := uint64(0); n < min(len(q.ranges), meta.MaxFolds) && bytes < q.step; n++ {
		bytes += q.ranges[n].End - q.ranges[n].Off
	}
	return slices.Clone(q.ranges[:n])
}

// drop removes the n oldest ranges.
func (q *inlineQueue) drop(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range q.ranges[:n] {
		q.bytes -= r.End - r.Off
	}
	q.ranges, q.dropped = slices.Clone(q.ranges[n:]), q.dropped+uint64(n)
}
