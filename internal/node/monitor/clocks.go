package monitor

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/member/members"
)

// ClockOffsets returns how far the other nodes' clocks are ahead of this one's.
func (mo *Monitor) ClockOffsets() map[ids.Node]time.Duration { return mo.clocks.ahead() }

type clockReply struct {
	Wall int64 `cbor:"1,keyasint"` // Unix nanoseconds
}

const (
	// defaultClockEvery is how often some of the others are asked for their time: all of
	// them in clockRounds times, which is before their connections close as idle.
	defaultClockEvery = 10 * time.Second
	clockRounds       = 5
	// clockPeers is with how many nodes, the next by ID, a node compares its clock. So many notice one that is wrong.
	clockPeers = 10
	// clockTrip is the longest that question and answer may take to count: the
	// answer is then right to half of it.
	clockTrip = 500 * time.Millisecond
)

// clocks is how far the others' clocks are ahead of this node's. Nothing depends
// on it; people are told.
type clocks struct {
	mu    sync.Mutex
	apart map[ids.Node]time.Duration
}

func (c *clocks) ahead() map[ids.Node]time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.apart)
}

func (c *clocks) put(n ids.Node, by time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.apart == nil {
		c.apart = map[ids.Node]time.Duration{}
	}
	c.apart[n] = by
}

// keep forgets all but the given nodes.
func (c *clocks) keep(wanted func(ids.Node) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.apart, func(n ids.Node, _ time.Duration) bool { return !wanted(n) })
}

// WatchClocks compares this node's clock with those of the others, a few at a time.
func (mo *Monitor) WatchClocks(ctx context.Context) error {
	for turn := 0; ctx.Err() == nil; clock.Sleep(ctx, mo.ClockEvery) {
		alive := mo.cfg.Gossip.Alive()
		self := slices.Index(alive, mo.cfg.Self)
		others := slices.Concat(alive[self+1:], alive[:self])[:min(len(alive)-1, clockPeers)]
		mo.clocks.keep(func(p ids.Node) bool { return slices.Contains(others, p) })
		for range (len(others) + clockRounds - 1) / clockRounds {
			turn++
			mo.compareClock(ctx, others[turn%len(others)])
		}
	}
	return nil
}

// compareClock asks one node. That it does not answer is others' to notice.
func (mo *Monitor) compareClock(ctx context.Context, p ids.Node) {
	ctx, cancel := context.WithTimeout(ctx, clockTrip)
	defer cancel()
	before, sent := clock.Now(), mo.cfg.Clock.Wall()
	var r clockReply
	if _, err := mo.cfg.RPC.Call(ctx, p, members.MethodClock, nil, nil, &r); err != nil {
		return
	}
	trip := clock.Now().Sub(before)
	if trip > clockTrip {
		return
	}
	mo.clocks.put(p, time.Duration(r.Wall-sent.UnixNano())-trip/2)
}

// medianLimit bounds the wait for other nodes' clocks in MedianTime.
const medianLimit = 2 * time.Second

// MedianTime returns the median of the nodes' clocks, or the earlier of the middle two. It fails unless a majority answers.
func (mo *Monitor) MedianTime(ctx context.Context, nodes []ids.Node) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, medianLimit)
	defer cancel()
	replies := make([]clockReply, len(nodes))
	var wg sync.WaitGroup
	for i, p := range nodes {
		if p == mo.cfg.Self {
			replies[i].Wall = mo.cfg.Clock.Wall().UnixNano()
		} else if !mo.cfg.Tracker.Down(p) {
			wg.Go(func() { mo.cfg.RPC.Call(ctx, p, members.MethodClock, nil, nil, &replies[i]) }) // a failure leaves 0
		}
	}
	wg.Wait()
	if replies = slices.DeleteFunc(replies, func(r clockReply) bool { return r.Wall == 0 }); len(replies) <= len(nodes)/2 {
		return time.Time{}, errs.E(errs.NoQuorum, "read the cluster's clocks", "", "%d of %d voters answered", len(replies), len(nodes))
	}
	slices.SortFunc(replies, func(a, b clockReply) int { return cmp.Compare(a.Wall, b.Wall) })
	return time.Unix(0, replies[(len(replies)-1)/2].Wall), nil
}
