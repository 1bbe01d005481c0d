package members

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// The cluster's time is the median of the voters' clocks. Every node measures it and stamps files with it, so a
// wrong clock on one node neither reorders changes nor leaves a trace in the volumes.

const (
	// clusterTimeEvery is how often a node of a small cluster measures it.
	clusterTimeEvery = 10 * time.Second
	// clusterTimeNodes is for how many nodes that interval grows by as much again, to spare the voters.
	clusterTimeNodes = 100
	// clientTimeEvery replaces that on a client node, which gets the time with the whole catalog.
	clientTimeEvery = time.Minute
	// clientTimeSources is how many server nodes a client node asks.
	clientTimeSources = 3
	// timeRetryFirst is the pause after a failed measurement.
	timeRetryFirst = 50 * time.Millisecond
	// timeRetryMost is the limit up to which that pause grows.
	timeRetryMost = 2 * time.Second
)

// lead bounds how far another clock is ahead of this node's.
type lead struct{ least, most time.Duration }

// anyLead stands for a node that has not answered.
var anyLead = lead{math.MinInt64, math.MaxInt64}

// medianLead bounds the median of an odd number of clocks. A silent one may show any time, so that the estimate does
// not jump to a wrong clock while a right one is down. ok is false unless a majority has answered.
func medianLead(leads []lead) (_ lead, ok bool) {
	var least, most []time.Duration
	for _, l := range leads {
		least, most = append(least, l.least), append(most, l.most)
	}
	slices.Sort(least)
	slices.Sort(most)
	median := lead{least[len(leads)/2], most[len(leads)/2]}
	return median, median.least != anyLead.least
}

// Cluster returns this node's estimate of the cluster's time, which FollowVoters or FollowServers maintains.
func (c *Clocks) Cluster() *clock.Corrected { return c.cluster }

// FollowVoters measures the cluster's time on a server node, until ctx ends.
func (c *Clocks) FollowVoters(ctx context.Context, voters func() []ids.Node) error {
	every := func() time.Duration {
		return clusterTimeEvery * time.Duration(1+len(c.cfg.Gossip.Alive())/clusterTimeNodes)
	}
	return c.follow(ctx, every, voters, func(ctx context.Context, p ids.Node) (wall time.Time, ok bool) {
		if c.cfg.Tracker.Down(p) {
			return wall, false
		}
		var r clockReply
		_, err := c.cfg.RPC.Call(ctx, p, MethodClock, nil, nil, &r)
		return time.Unix(0, r.Wall), err == nil
	})
}

// FollowServers is FollowVoters for a client node. It does not know the voters, and asks the oldest of its servers.
func (c *Clocks) FollowServers(ctx context.Context) error {
	sources := func() []ids.Node {
		all := slices.Sorted(slices.Values(c.cfg.Tracker.Servers()))
		return all[:min(len(all), clientTimeSources)]
	}
	return c.follow(ctx, func() time.Duration { return clientTimeEvery }, sources, func(ctx context.Context, p ids.Node) (wall time.Time, ok bool) {
		if !c.cfg.RPC.Connected(p) {
			return wall, false
		}
		wall, err := c.cfg.Tracker.TimeAt(ctx, p)
		return wall, err == nil && wall.UnixNano() != 0
	})
}

// timeSource asks another node for its time of day.
type timeSource func(context.Context, ids.Node) (wall time.Time, ok bool)

func (c *Clocks) follow(ctx context.Context, every func() time.Duration, nodes func() []ids.Node, ask timeSource) error {
	for retry := backoff.New(timeRetryFirst, timeRetryMost); ctx.Err() == nil; {
		median, ok := c.measure(ctx, nodes(), ask)
		if !ok {
			c.cluster.Unreachable()
			retry.Wait(ctx)
			continue
		}
		c.cluster.Correct(median.least, median.most)
		retry.Reset()
		select {
		case <-time.After(every()):
		case <-c.cluster.Stepped():
		case <-ctx.Done():
		}
	}
	return nil
}

// measure compares this node's clock with the median of some nodes'. Of an even number, the youngest does not count.
func (c *Clocks) measure(ctx context.Context, nodes []ids.Node, ask timeSource) (_ lead, ok bool) {
	if nodes = slices.Sorted(slices.Values(nodes)); len(nodes) == 0 {
		return anyLead, false
	}
	ctx, cancel := context.WithTimeout(ctx, medianLimit)
	defer cancel()
	leads := make([]lead, len(nodes)-1+len(nodes)%2)
	type answer struct {
		wall           time.Time
		sent, received clock.Instant
	}
	answers := make([]*answer, len(leads))
	var wg sync.WaitGroup
	for i, p := range nodes[:len(leads)] {
		if p == c.cfg.Self {
			continue
		}
		leads[i] = anyLead
		wg.Go(func() {
			sent := c.cfg.Clock.Now()
			if wall, ok := ask(ctx, p); ok {
				answers[i] = &answer{wall, sent, c.cfg.Clock.Now()}
			}
		})
	}
	wg.Wait()
	// The answers are compared with the time of day as it is now, because it may have been set meanwhile.
	before, own, after := c.cfg.Clock.Now(), c.cfg.Clock.Wall(), c.cfg.Clock.Now()
	for i, a := range answers {
		if a != nil {
			leads[i] = lead{a.wall.Sub(own) + before.Sub(a.received), a.wall.Sub(own) + after.Sub(a.sent)}
		}
	}
	return medianLead(leads)
}
