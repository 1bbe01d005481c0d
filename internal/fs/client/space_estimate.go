package client

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

const (
	// spaceLag is how far Config.Space may lag behind the disks of other nodes.
	spaceLag = 2 * time.Second
	// spaceAsk bounds the question to the storage nodes. The last report stands for one that does not answer.
	spaceAsk = time.Second
)

// spaceEstimate corrects Config.Space for what this client has just stored. A fast writer would otherwise be admitted
// the same free bytes after each flush, until a flush finds the disks full.
type spaceEstimate struct {
	mu           sync.Mutex // a leaf
	older, newer storedMark // older precedes all that Config.Space may lack
	asked        storedMark // when the storage nodes were last asked
	answer       uint64     // the free bytes then
}

// storedMark is backlog.stored at an instant.
type storedMark struct {
	at    clock.Instant
	bytes uint64
}

func (fl *flusher) storedNow() storedMark {
	return storedMark{clock.Now(), uint64(fl.backlog.stored.Load())}
}

// freeSpace returns Config.Space, or less if the blocks that it may lack decide whether need bytes fit.
func (fl *flusher) freeSpace(ctx context.Context, need uint64) uint64 {
	free, e := fl.cfg.Space(), &fl.space
	if fl.cfg.Reclaim == nil || fl.cfg.distant() { // the leader admits what a distant client stores
		return free
	}
	e.mu.Lock()
	now := fl.storedNow()
	if now.at.Sub(e.newer.at) > spaceLag {
		e.older, e.newer = e.newer, now
	}
	recent, asked, answer := now.bytes-e.older.bytes, e.asked, e.answer
	e.mu.Unlock()
	switch {
	case free > Reserve+need+recent || recent == 0:
		return free
	case asked.at != 0 && now.at.Sub(asked.at) < spaceLag:
		return min(free, answer-min(answer, now.bytes-asked.bytes))
	case free <= Reserve-mappedReserve+need: // the caller reclaims
		return free
	}
	ctx, cancel := context.WithTimeout(ctx, spaceAsk)
	defer cancel()
	return fl.reclaim(ctx, need, false)
}

// record keeps the answer to a question that was asked at a mark.
func (e *spaceEstimate) record(asked storedMark, free uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if asked.at >= e.asked.at {
		e.asked, e.answer = asked, free
	}
}
