// Package observer turns what a node sees into events. Each storage node reports its own trouble. The leader of the
// cluster state reports outages, restarts and changes of health, and continues from the memo of its predecessor.
//
// Failures: nothing depends on an event. What begins and ends between two looks is not reported.
package observer

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/store/block"
)

// lookEvery is the interval of the observers that ask no other node.
const lookEvery = time.Second

// Config holds the dependencies of an Observer.
type Config struct {
	Self          ids.Node
	Clock         clock.Clock
	RPC           *rpc.Endpoint
	State         *stateclient.Client
	Catalog       *catalog.Catalog
	Tracker       *members.Tracker
	Repair        *block.RepairStatus
	Lost          *lostfound.Store
	History       *events.Log
	Recorder      *events.Recorder
	Interruptions *Interruptions
}

// Observer runs the observers of a storage node.
type Observer struct{ cfg Config }

// New creates the Observer.
func New(cfg Config) *Observer { return &Observer{cfg} }

// Run observes until ctx ends.
func (o *Observer) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	for _, l := range []leader.Loop{
		o.loop(events.Outages, lookEvery, func() look { return o.outages }),
		o.loop(events.Restarts, lookEvery, func() look { return o.restarts }),
		o.loop(events.Health, healthEvery, o.health),
	} {
		wg.Go(func() { o.cfg.State.Loops().Run(ctx, l) })
	}
	o.watchSelf(ctx)
	wg.Wait()
	return nil
}

// look returns what has happened since a memo, and the next memo.
type look func(context.Context, events.Memo) (events.Batch, events.Memo)

func (o *Observer) loop(t events.Topic, every time.Duration, begin func() look) leader.Loop {
	return leader.Loop{Name: "history of " + string(t), Begin: func(*sync.WaitGroup) leader.Round {
		look := begin()
		return func(ctx context.Context) (leader.Pace, error) {
			ring, err := o.cfg.History.Read(t)
			if err == nil {
				batch, memo := look(ctx, ring.Memo)
				err = o.cfg.History.Append(ctx, &ring, batch, memo)
			}
			return leader.Pace{Rest: every}, err
		}
	}}
}
