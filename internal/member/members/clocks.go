package members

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
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/cluster/rpc"
)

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

// ClocksConfig holds the dependencies of Clocks.
type ClocksConfig struct {
	Self    ids.Node
	Clock   clock.Clock
	RPC     *rpc.Endpoint
	Gossip  *gossip.Members // only Run needs it
	Tracker *Tracker
}

// Clocks compares this node's time of day with that of other nodes.
type Clocks struct {
	cfg ClocksConfig

	// Every is the interval of Run. Only tests change it.
	Every time.Duration

	cluster *clock.Corrected

	mu    sync.Mutex
	apart map[ids.Node]time.Duration
}

// NewClocks creates the part, which answers other nodes from then on.
func NewClocks(cfg ClocksConfig) *Clocks {
	cfg.RPC.Handle(MethodClock, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
		return clockReply{cfg.Clock.Wall().UnixNano()}, nil, nil
	})
	return &Clocks{cfg: cfg, Every: defaultClockEvery, cluster: clock.NewCorrected(cfg.Clock)}
}

// Offsets returns how far the other nodes' clocks are ahead of this one's. It is only for reports to people.
func (c *Clocks) Offsets() map[ids.Node]time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.apart)
}

func (c *Clocks) put(n ids.Node, by time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.apart == nil {
		c.apart = map[ids.Node]time.Duration{}
	}
	c.apart[n] = by
}

// keep forgets all but the given nodes.
func (c *Clocks) keep(wanted func(ids.Node) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.apart, func(n ids.Node, _ time.Duration) bool { return !wanted(n) })
}

// Run compares this node's clock with those of the others, a few at a time.
func (c *Clocks) Run(ctx context.Context) error {
	for turn := 0; ctx.Err() == nil; clock.Sleep(ctx, c.Every) {
		alive := c.cfg.Gossip.Alive()
		self := slices.Index(alive, c.cfg.Self)
		others := slices.Concat(alive[self+1:], alive[:self])[:min(len(alive)-1, clockPeers)]
		c.keep(func(p ids.Node) bool { return slices.Contains(others, p) })
		for range (len(others) + clockRounds - 1) / clockRounds {
			turn++
			c.compareClock(ctx, others[turn%len(others)])
		}
	}
	return nil
}

// compareClock asks one node. That it does not answer is others' to notice.
func (c *Clocks) compareClock(ctx context.Context, p ids.Node) {
	ctx, cancel := context.WithTimeout(ctx, clockTrip)
	defer cancel()
	before, sent := clock.Now(), c.cfg.Clock.Wall()
	var r clockReply
	if _, err := c.cfg.RPC.Call(ctx, p, MethodClock, nil, nil, &r); err != nil {
		return
	}
	trip := clock.Now().Sub(before)
	if trip > clockTrip {
		return
	}
	c.put(p, time.Duration(r.Wall-sent.UnixNano())-trip/2)
}

// medianLimit bounds the wait for other nodes' clocks in MedianTime.
const medianLimit = 2 * time.Second

// MedianTime returns the median of the nodes' clocks, or the earlier of the middle two. It fails unless a majority answers.
func (c *Clocks) MedianTime(ctx context.Context, nodes []ids.Node) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, medianLimit)
	defer cancel()
	replies := make([]clockReply, len(nodes))
	var wg sync.WaitGroup
	for i, p := range nodes {
		if p == c.cfg.Self {
			replies[i].Wall = c.cfg.Clock.Wall().UnixNano()
		} else if !c.cfg.Tracker.Down(p) {
			wg.Go(func() { c.cfg.RPC.Call(ctx, p, MethodClock, nil, nil, &replies[i]) }) // a failure leaves 0
		}
	}
	wg.Wait()
	if replies = slices.DeleteFunc(replies, func(r clockReply) bool { return r.Wall == 0 }); len(replies) <= len(nodes)/2 {
		return time.Time{}, errs.E(errs.NoQuorum, "read the cluster's clocks", "", "%d of %d voters answered", len(replies), len(nodes))
	}
	slices.SortFunc(replies, func(a, b clockReply) int { return cmp.Compare(a.Wall, b.Wall) })
	return time.Unix(0, replies[(len(replies)-1)/2].Wall), nil
}
