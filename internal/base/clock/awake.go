package clock

import (
	"context"
	"sync"
	"time"
)

// Whoever waits for another's word must not count time in which he could not have heard
// it: a paused machine, a frozen control group, no processor to be had for seconds. Awake
// is the clock for that. It takes a beat every awakeEvery, and of a gap between two beats
// no more than awakeMost counts.
const (
	awakeEvery = 100 * time.Millisecond
	awakeMost  = 300 * time.Millisecond
)

var awake struct {
	mu       sync.Mutex
	watchers int
	last     Instant       // beat
	asleep   time.Duration // what did not count, in all
}

// Watch takes the beats of Awake until ctx ends.
func Watch(ctx context.Context) error {
	awake.mu.Lock()
	if awake.watchers++; awake.watchers == 1 {
		awake.last = Now()
	}
	awake.mu.Unlock()
	t := time.NewTicker(awakeEvery)
	defer t.Stop()
	for ctx.Err() == nil {
		select {
		case <-t.C:
			awake.mu.Lock()
			now := Now()
			awake.asleep += max(0, now.Sub(awake.last)-awakeMost)
			awake.last = now
			awake.mu.Unlock()
		case <-ctx.Done():
		}
	}
	awake.mu.Lock()
	awake.watchers--
	awake.mu.Unlock()
	return nil
}

// Awake is Now without the time in which this process stood still. Its instants compare
// with each other only. Without a Watch it counts everything.
func Awake() Instant {
	awake.mu.Lock()
	defer awake.mu.Unlock()
	now := Now()
	if awake.watchers > 0 {
		now = min(now, awake.last.Add(awakeMost))
	}
	return now.Add(-awake.asleep)
}
