package block

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// collectBytes is how much must have been freed to be worth a fence, which makes slow writers store their blocks
	// again. Less than that waits for times.later.
	collectBytes = 16 << 20
	// scarceBytes is the free space below which nothing waits for that.
	scarceBytes = 512 << 20
	// collectPart is the part of the time that a volume's collections may take, as 1 of so many.
	collectPart = 10
	// maxCollections bounds the volumes that are collected at a time. Most of them wait for their fences.
	maxCollections = 1024
	// collectWorkers is how many of them work on a page of claims at a time.
	collectWorkers = 4
	// reclaimBytes is how much must have been freed for a write that lacks space to wait for a collection.
	reclaimBytes = 1 << 20
	// reclaimPoll is how often such a write checks whether it can continue.
	reclaimPoll = 50 * time.Millisecond
)

// collectSchedule decides when each volume is collected. The other parts tell it what has become collectable.
type collectSchedule struct {
	*env
	waiters atomic.Int64 // writes that wait in Collector.Reclaim

	mu       sync.Mutex
	started  time.Time
	urgentAt time.Time // when a write last began to wait
	volumes  map[ids.Volume]*volumeSchedule
	active   map[ids.Volume]*volumeSchedule // those that have or await a collection
	running  int
}

func newCollectSchedule(e *env) *collectSchedule {
	return &collectSchedule{env: e, started: time.Now(), volumes: map[ids.Volume]*volumeSchedule{}, active: map[ids.Volume]*volumeSchedule{}}
}

// volumeSchedule is the schedule of one volume.
type volumeSchedule struct {
	freed   uint64    // bytes released since the last collection began
	due     time.Time // for the queued claims that freed does not account for; zero if there are none
	last    time.Time // when the last collection began
	took    time.Duration
	running bool

	retries *backoff.Backoff // nil unless the last collection failed
	retryAt time.Time
	waited  time.Duration // the last pause for holders to get their pieces

	collected clock.Instant // when the last successful collection began
}

// activate returns a volume's schedule. The caller holds mu.
func (cs *collectSchedule) activate(v ids.Volume) *volumeSchedule {
	if cs.volumes[v] == nil {
		cs.volumes[v] = &volumeSchedule{last: cs.started}
	}
	cs.active[v] = cs.volumes[v]
	return cs.volumes[v]
}

// recordFreed records that a volume has released so many bytes.
func (cs *collectSchedule) recordFreed(v ids.Volume, bytes uint64) {
	if bytes > 0 {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		cs.activate(v).freed += bytes
	}
}

// hurry has a volume collected as soon as after a large deletion.
func (cs *collectSchedule) hurry(v ids.Volume) { cs.recordFreed(v, collectBytes) }

// hurryAll hurries all volumes that have queued claims.
func (cs *collectSchedule) hurryAll() {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, g := range cs.active {
		g.freed += collectBytes
	}
}

// collectWithin has a volume collected after a delay at the latest.
func (cs *collectSchedule) collectWithin(v ids.Volume, after time.Duration) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.activate(v).schedule(after)
}

func (g *volumeSchedule) schedule(after time.Duration) {
	if at := time.Now().Add(after); g.due.IsZero() || at.Before(g.due) {
		g.due = at
	}
}

// peerReturned repeats the collections that failed or had to wait for holders.
func (cs *collectSchedule) peerReturned() {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, g := range cs.active {
		if g.retryAt = (time.Time{}); g.waited > 0 {
			g.waited = 0
			g.schedule(0)
		}
	}
}

// backlog returns the freed bytes that await a collection, and the number of collections under way.
func (cs *collectSchedule) backlog() (freed uint64, running int) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, g := range cs.active {
		freed += g.freed
	}
	return freed, cs.running
}

// doneSince reports whether the volumes that were hurried at some time have been collected, except those that fail.
func (cs *collectSchedule) doneSince(at clock.Instant) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, g := range cs.active {
		if (g.running || g.freed >= collectBytes) && g.retries == nil && g.collected < at {
			return false
		}
	}
	return true
}

// lastCollected returns when the last successful collection of a volume began; 0 if there was none.
func (cs *collectSchedule) lastCollected(v ids.Volume) clock.Instant {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if g := cs.volumes[v]; g != nil {
		return g.collected
	}
	return 0
}

// beginWait makes collections urgent until the matching endWait, because a write lacks space.
func (cs *collectSchedule) beginWait() {
	cs.waiters.Add(1)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.urgentAt = time.Now()
}

func (cs *collectSchedule) endWait() { cs.waiters.Add(-1) }

// urgent reports whether a write waits for a collection.
func (cs *collectSchedule) urgent() bool { return cs.waiters.Load() > 0 }

// beginDue marks the volumes that are due as running, and returns their freed bytes. The caller reports the
// result of each collection to end. diskScarce reports whether the disk is nearly full.
func (cs *collectSchedule) beginDue(diskScarce func() bool) map[ids.Volume]uint64 {
	total, _ := cs.backlog()
	scarce, urgent := total > 0 && diskScarce(), total >= reclaimBytes && cs.urgent()
	cs.mu.Lock()
	defer cs.mu.Unlock()
	var small uint64 // many volumes may each have freed a little
	for _, g := range cs.active {
		if g.freed < collectBytes {
			small += g.freed
		}
	}
	taken, now := map[ids.Volume]uint64{}, time.Now()
	for v, g := range cs.active {
		since := now.Sub(g.last)
		worth := g.freed > 0 && (g.freed >= collectBytes || small >= collectBytes || since >= cs.times.later || scarce) || !g.due.IsZero() && !now.Before(g.due)
		rested := since >= cs.times.collect && (since >= collectPart*g.took || scarce) && !now.Before(g.retryAt)
		pressed := urgent && (g.freed > 0 && (g.retries == nil || since >= cs.times.tick) || g.last.Before(cs.urgentAt))
		if !g.running && cs.running < maxCollections && (worth && rested || pressed) {
			taken[v] = g.freed
			g.freed, g.due, g.last, g.running = 0, time.Time{}, now, true
			cs.running++
		}
	}
	return taken
}

// end records the result of a volume's collection, and plans the next one.
func (cs *collectSchedule) end(v ids.Volume, began clock.Instant, freed uint64, out outcome, err error) {
	allAlive, deleted := cs.keepersAlive(), cs.cfg.Volumes.Deleted(v)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	g := cs.activate(v)
	g.running, g.took = false, out.took
	cs.running--
	switch {
	case err != nil:
		if g.retries == nil {
			g.retries = new(backoff.New(min(2*cs.times.collect, cs.times.later), cs.times.later))
		}
		g.freed, g.retryAt = g.freed+freed, time.Now().Add(g.retries.Next())
		g.schedule(0)
		return
	case out.waiting == 0:
		g.waited = 0
	case !allAlive: // a dead node confirms nothing
		g.waited = cs.times.later
	case out.released > 0:
		g.waited = cs.times.collect
	default:
		g.waited = backoff.After(g.waited, cs.times.collect, cs.times.again)
	}
	if g.retries, g.retryAt, g.collected = nil, (time.Time{}), began; g.waited > 0 {
		g.schedule(g.waited)
	}
	if g.freed == 0 && g.due.IsZero() {
		if delete(cs.active, v); deleted {
			delete(cs.volumes, v)
		}
	}
}
