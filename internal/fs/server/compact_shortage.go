package server

import (
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

// A program that overwrites a file can fill the disks with dead bytes faster than compaction frees them. ENOSPC would
// be an I/O error to a guest or a database that has not grown at all. So compaction stops pausing shortly before the
// disks are full, and a write that finds them full waits while the leader says that compaction will free space.

// tightRoom is the free space below which compaction neither waits for more data to die nor rests.
const tightRoom = 256 << 20

func tight(blocks Compactable) bool { return blocks.Room() < tightRoom }

// compactionOutlook is what the leader knows about the space that compaction is about to free.
type compactionOutlook struct {
	mu     sync.Mutex    // a leaf
	moved  clock.Instant // when moves were last committed
	futile clock.Instant // when a pass last moved nothing although space was tight
}

func (o *compactionOutlook) recordMoves() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.moved, o.futile = clock.Now(), 0
}

func (o *compactionOutlook) recordFutilePass() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.futile = clock.Now()
}

// promising reports whether space is likely to be freed soon. The old blocks of a move are collected within about
// half of period. A running chore does not count for a period after a futile pass, such as while a node is down.
func (o *compactionOutlook) promising(running bool, period time.Duration) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	within := func(at clock.Instant, d time.Duration) bool { return at != 0 && clock.Now().Sub(at) < d }
	return within(o.moved, period/2) || running && !within(o.futile, period)
}
