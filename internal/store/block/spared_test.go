package block

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// A block that a collection left for the node's own use goes when that use ends, although nothing else is freed.
// Until then it causes no collection.
func TestSparedBlockIsCollectedLater(t *testing.T) {
	c := newCluster(t, 1)
	n := c.nodes[1]
	n.times.tick, n.times.collect, n.times.later = time.Millisecond, time.Millisecond, time.Millisecond
	name := c.put(1, data(1, 1000))
	var released atomic.Bool
	var asked atomic.Int64
	n.cfg.Settled = func(context.Context) error { return nil }
	n.cfg.Kept = func(yield func(ids.BlockName) bool) error {
		if asked.Add(1); !released.Load() {
			yield(name)
		}
		return nil
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	done := make(chan struct{})
	go func() { n.collects(ctx); close(done) }()
	defer func() { cancel(); <-done }()
	until := func(what string, is func() bool) {
		for ; !is(); time.Sleep(time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatalf("never: %s", what)
			}
		}
	}
	until("the block is checked again", func() bool { return asked.Load() > 3 })
	if rounds := n.rounds.Load(); rounds != 2 || len(c.has(name)) == 0 {
		t.Fatalf("%d collections; the block is at %v", rounds/2, c.has(name))
	}
	released.Store(true)
	until("the block is collected", func() bool { return len(c.has(name)) == 0 })
}
