package block

import (
	"context"
	"slices"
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

// collector decides when each volume's queued claims are judged.
type collector struct {
	wake     chan struct{}
	workers  chan struct{} // a token for each page in work
	dropping chan struct{} // a token for the store's only sweep
	cleaning chan struct{} // a token for the cleaning

	waiters    atomic.Int64  // calls of Reclaim
	dropped    atomic.Int64  // bytes since the last cleaning
	cleaned    atomic.Bool   // the last cleaning in this process succeeded
	recoveries atomic.Uint64 // calls of Recovering
	spared     spared
	audit      audit // only the collection of claims.Unknown uses it
	auditors   int   // replaces the constant in tests

	mu      sync.Mutex
	started time.Time
	urgent  time.Time // when a write last began to wait
	volumes map[ids.Volume]*garbage
	active  map[ids.Volume]*garbage // those that have or await a collection
	running int
}

// garbage is the schedule of one volume.
type garbage struct {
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

func (gc *collector) init() {
	gc.wake, gc.workers = make(chan struct{}, 1), make(chan struct{}, collectWorkers)
	gc.dropping, gc.cleaning = make(chan struct{}, 1), make(chan struct{}, 1)
	gc.started, gc.volumes, gc.active = time.Now(), map[ids.Volume]*garbage{}, map[ids.Volume]*garbage{}
}

// activate returns a volume's schedule. The caller holds mu.
func (gc *collector) activate(v ids.Volume) *garbage {
	if gc.volumes[v] == nil {
		gc.volumes[v] = &garbage{last: gc.started}
	}
	gc.active[v] = gc.volumes[v]
	return gc.volumes[v]
}

// free notes that a volume has released so many bytes.
func (gc *collector) free(v ids.Volume, bytes uint64) {
	if bytes > 0 {
		gc.mu.Lock()
		defer gc.mu.Unlock()
		gc.activate(v).freed += bytes
	}
}

// hurry has a volume collected as soon as after a large deletion.
func (gc *collector) hurry(v ids.Volume) { gc.free(v, collectBytes) }

// hurryAll hurries all volumes that have queued claims.
func (gc *collector) hurryAll() {
	gc.mu.Lock()
	defer gc.mu.Unlock()
	for _, g := range gc.active {
		g.freed += collectBytes
	}
}

// schedule has a volume collected after a delay at the latest.
func (gc *collector) schedule(v ids.Volume, after time.Duration) {
	gc.mu.Lock()
	defer gc.mu.Unlock()
	gc.activate(v).schedule(after)
}

func (g *garbage) schedule(after time.Duration) {
	if at := time.Now().Add(after); g.due.IsZero() || at.Before(g.due) {
		g.due = at
	}
}

// peerReturned repeats the collections that failed or had to wait for holders.
func (gc *collector) peerReturned() {
	gc.mu.Lock()
	defer gc.mu.Unlock()
	for _, g := range gc.active {
		if g.retryAt = (time.Time{}); g.waited > 0 {
			g.waited = 0
			g.schedule(0)
		}
	}
}

// backlog returns the freed bytes that await a collection, and the number of collections under way.
func (gc *collector) backlog() (freed uint64, running int) {
	gc.mu.Lock()
	defer gc.mu.Unlock()
	for _, g := range gc.active {
		freed += g.freed
	}
	return freed, gc.running
}

// doneSince reports whether the volumes that were hurried at some time have been collected, except those that fail.
func (gc *collector) doneSince(at clock.Instant) bool {
	gc.mu.Lock()
	defer gc.mu.Unlock()
	for _, g := range gc.active {
		if (g.running || g.freed >= collectBytes) && g.retries == nil && g.collected < at {
			return false
		}
	}
	return true
}

// Collected returns when this node's last successful collection of a volume began; 0 if there was none.
func (c *Client) Collected(v ids.Volume) clock.Instant {
	c.collector.mu.Lock()
	defer c.collector.mu.Unlock()
	if g := c.collector.volumes[v]; g != nil {
		return g.collected
	}
	return 0
}

// Reclaim has the garbage that exists now collected without delay. It returns when that is done, when enough
// reports true, or when ctx ends; at once if there is hardly any garbage.
func (c *Client) Reclaim(ctx context.Context, enough func() bool) {
	gc := &c.collector
	gc.waiters.Add(1)
	defer gc.waiters.Add(-1)
	gc.mu.Lock()
	gc.urgent = time.Now()
	gc.mu.Unlock()
	c.inventory.once()
	// The hint of the latest deletion may still be on its way.
	c.journals.heard(c.heads(ctx, c.storageNodes()), false)
	for end := time.Now().Add(c.times.census); c.journals.reading() && time.Now().Before(end) && clock.Sleep(ctx, reclaimPoll); {
	}
	for !enough() {
		if freed, running := gc.backlog(); running == 0 && freed < reclaimBytes {
			return
		}
		poke(gc.wake)
		if !clock.Sleep(ctx, reclaimPoll) {
			return
		}
	}
}

// Recovering says that a recovery is about to take a volume or the cluster state back, so that deleted files may
// return. No answer from before the call releases a claim after it.
func (c *Client) Recovering() { c.collector.recoveries.Add(1) }

// urgent reports whether a write waits for a collection.
func (c *Client) urgent() bool { return c.collector.waiters.Load() > 0 }

// collects starts collections when they are due, until ctx ends.
func (c *Client) collects(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	tick := time.NewTicker(c.times.tick)
	defer tick.Stop()
	for gc := &c.collector; ; {
		select {
		case <-ctx.Done():
			return
		case <-gc.wake:
		case <-tick.C:
			// A crash then loses few claims, whose pieces all volumes would have to be asked about.
			if c.cfg.Claims.Sync() != nil {
				return // Run reports it
			}
		}
		for v, bytes := range gc.spared.release(c.cfg.Kept, c.times.again) {
			gc.free(v, bytes)
		}
		for v, freed := range c.takeCollections() {
			wg.Go(func() {
				began := clock.Now()
				out, err := c.collect(ctx, v)
				if err != nil && ctx.Err() == nil {
					c.log.Warn("cannot collect unreferenced blocks yet", "volume", uint64(v), "err", err)
				}
				c.endCollection(v, began, freed, out, err)
			})
		}
	}
}

// takeCollections marks the volumes that are due as running, and returns their freed bytes.
func (c *Client) takeCollections() map[ids.Volume]uint64 {
	gc := &c.collector
	total, _ := gc.backlog()
	scarce, urgent := total > 0 && c.scarce(), total >= reclaimBytes && c.urgent()
	gc.mu.Lock()
	defer gc.mu.Unlock()
	var small uint64 // many volumes may each have freed a little
	for _, g := range gc.active {
		if g.freed < collectBytes {
			small += g.freed
		}
	}
	taken, now := map[ids.Volume]uint64{}, time.Now()
	for v, g := range gc.active {
		since := now.Sub(g.last)
		worth := g.freed > 0 && (g.freed >= collectBytes || small >= collectBytes || since >= c.times.later || scarce) || !g.due.IsZero() && !now.Before(g.due)
		rested := since >= c.times.collect && (since >= collectPart*g.took || scarce) && !now.Before(g.retryAt)
		pressed := urgent && (g.freed > 0 && (g.retries == nil || since >= c.times.tick) || g.last.Before(gc.urgent))
		if !g.running && gc.running < maxCollections && (worth && rested || pressed) {
			taken[v] = g.freed
			g.freed, g.due, g.last, g.running = 0, time.Time{}, now, true
			gc.running++
		}
	}
	return taken
}

// endCollection plans a volume's next collection.
func (c *Client) endCollection(v ids.Volume, began clock.Instant, freed uint64, out outcome, err error) {
	gc, allAlive, deleted := &c.collector, c.allAlive(), c.cfg.Volumes.Deleted(v)
	gc.mu.Lock()
	defer gc.mu.Unlock()
	g := gc.activate(v)
	g.running, g.took = false, out.took
	gc.running--
	switch {
	case err != nil:
		if g.retries == nil {
			g.retries = new(backoff.New(min(2*c.times.collect, c.times.later), c.times.later))
		}
		g.freed, g.retryAt = g.freed+freed, time.Now().Add(g.retries.Next())
		g.schedule(0)
		return
	case out.waiting == 0:
		g.waited = 0
	case !allAlive: // a dead node confirms nothing
		g.waited = c.times.later
	case out.released > 0:
		g.waited = c.times.collect
	default:
		g.waited = min(max(2*g.waited, c.times.collect), c.times.again)
	}
	if g.retries, g.retryAt, g.collected = nil, (time.Time{}), began; g.waited > 0 {
		g.schedule(g.waited)
	}
	if g.freed == 0 && g.due.IsZero() {
		if delete(gc.active, v); deleted {
			delete(gc.volumes, v)
		}
	}
}

// allAlive reports whether every node of the placement is alive.
func (c *Client) allAlive() bool {
	return !slices.ContainsFunc(c.cfg.Placement().Keepers(), func(n ids.Node) bool { return !c.alive(n) })
}

// scarce reports whether the disk has so little free space that a small part of it counts.
func (c *Client) scarce() bool {
	free, err := c.cfg.Local.Free()
	return err == nil && free < scarceBytes
}
