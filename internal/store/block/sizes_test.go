package block

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// A node learns the size of a block that it lacks from another.
func TestSizes(t *testing.T) {
	c := newCluster(t, 3)
	own := c.put(1, data(1, 1000))
	set(c, c.dead, 3, true)
	other := c.put(1, data(2, 2000))
	set(c, c.dead, 3, false)
	got, err := c.nodes[3].Sizes(t.Context(), []ids.BlockName{other, {1}, own})
	if want := []uint32{2000, 0, 1000}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
}

// Reclaim starts a collection that is not due and waits for it, but only if there is garbage.
func TestReclaim(t *testing.T) {
	c := newCluster(t, 1)
	n := c.nodes[1]
	n.times.tick, n.times.collect = time.Millisecond, time.Hour
	urgent := true
	n.cfg.Settled = func(context.Context) error { urgent = urgent && n.Urgent(); return nil }
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	done := make(chan struct{})
	go func() { n.collects(ctx); close(done) }()
	defer func() { cancel(); <-done }()
	for i := range 2 {
		name := c.put(1, data(i, 1000))
		n.Freed(reclaimBytes)
		if n.Reclaim(ctx, func() bool { return false }); len(c.has(name)) > 0 || !urgent {
			t.Fatalf("the block is at %v; urgent: %v", c.has(name), urgent)
		}
	}
	rounds := n.rounds.Load()
	if n.Reclaim(ctx, func() bool { return false }); n.rounds.Load() != rounds || ctx.Err() != nil {
		t.Errorf("without garbage: %d rounds, %v", n.rounds.Load()-rounds, ctx.Err())
	}
}
