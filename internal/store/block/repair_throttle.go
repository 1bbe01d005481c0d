package block

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

// Repair takes what wire and disks give while nobody else wants them. While programs use the tree it
// fetches one block at a time, with pauses; but not blocks of which one copy is left.

const (
	// repairShare is for how much of the time a copy is on its way here while programs work, in percent. At 50 a gigabit
	// is not used to half; four at a time make a small synced write four times as slow (bench/store/run repair).
	repairShare = 70
	// longestTurn bounds the time from one copy to the next then, however slowly they come.
	longestTurn = 250 * time.Millisecond
	// busyLook is how often repair looks whether programs work, and busyFor how long they count as working
	// after they were seen to.
	busyLook = 100 * time.Millisecond
	busyFor  = time.Second
)

// throttle decides when the next copy may be fetched.
type throttle struct {
	activity *activity

	mu     sync.Mutex
	work   uint64        // activity.count at the last look
	looked time.Time     // the last look
	busy   time.Time     // until when programs count as working
	took   time.Duration // moving average of a fetch
	next   time.Time     // the next turn
}

// awaitTurn waits until a copy may be fetched; it reports whether ctx has not ended.
func (p *throttle) awaitTurn(ctx context.Context) bool {
	now := time.Now()
	p.mu.Lock()
	if since := now.Sub(p.looked); since >= busyLook {
		work := p.activity.count()
		if work != p.work && since <= busyFor { // else it may have been long ago
			p.busy = now.Add(busyFor)
		}
		p.work, p.looked = work, now
	}
	var wait time.Duration
	if now.Before(p.busy) {
		wait = max(p.next.Sub(now), 0)
		p.next = now.Add(wait + min(p.took*100/repairShare, longestTurn))
	}
	p.mu.Unlock()
	return wait == 0 || clock.Sleep(ctx, wait)
}

// recordFetch records how long the fetch of a piece took.
func (p *throttle) recordFetch(took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.took += (took - p.took) / 8
}
