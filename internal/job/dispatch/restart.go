package dispatch

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/home"
)

// RestarterConfig holds the dependencies of a Restarter.
type RestarterConfig struct {
	Self    ids.Node
	Log     *slog.Logger
	State   *stateclient.Client
	Manager *agent.Manager
	Home    *home.Home
}

// Restarter restarts jobs whose nodes were lost.
type Restarter struct {
	cfg RestarterConfig
}

// NewRestarter creates the Restarter.
func NewRestarter(cfg RestarterConfig) *Restarter { return &Restarter{cfg: cfg} }

// assignLimit bounds the assignment of one waiting job to a node.
const assignLimit = 10 * time.Second

const (
	// restartEvery is how often waiting jobs are checked when the cluster state does not change. A job may have
	// found no node, or its node may not have been ready.
	restartEvery = time.Second
	// pollPause is the time between two looks at something that may change all the time.
	pollPause = 50 * time.Millisecond
	// restartRest is how many times as long as a round took the Restarter rests after it. A replica's start takes
	// several rounds in a row.
	restartRest = 20
)

func restAfter(began time.Time) time.Duration {
	return min(max(restartRest*time.Since(began), runnerRestLeast), pollPause)
}

// Run assigns waiting jobs to nodes while this node leads the cluster state, and starts those that are assigned
// to it.
func (rt *Restarter) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		rt.cfg.State.Loops().Run(ctx, leader.Loop{Name: "restarts", Changed: rt.cfg.State.Changed,
			Begin: func(*sync.WaitGroup) leader.Round { return rt.assign }})
	})
	for ctx.Err() == nil {
		changed, began := rt.cfg.State.Changed(), time.Now()
		rt.startAssigned()
		clock.Sleep(ctx, restAfter(began))
		t := time.NewTimer(restartEvery)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-t.C:
		}
		t.Stop()
	}
	return nil
}

// assign is the leader's round: it gives each waiting job a node.
func (rt *Restarter) assign(ctx context.Context) (leader.Pace, error) {
	began := time.Now()
	js, failure := rt.cfg.State.View().Waiting()
	for i := range js {
		if js[i].Node != 0 || ctx.Err() != nil {
			continue
		}
		c, cancel := context.WithTimeout(ctx, assignLimit)
		err := rt.cfg.Home.Give(c, js[i])
		cancel()
		if errs.Has(err, errs.Busy) { // it is not due, or no node suits it
			rt.cfg.Log.Debug("cannot restart a job yet", "job", uint64(js[i].ID), "err", err)
		} else if err != nil && !errs.Has(err, errs.Stale) {
			failure = err
		}
	}
	return leader.Pace{Rest: restAfter(began), Wait: restartEvery}, failure
}

// startAssigned starts the waiting jobs that the leader has given to this node.
func (rt *Restarter) startAssigned() {
	js, err := rt.cfg.State.View().Waiting()
	if err != nil {
		rt.cfg.Log.Error("cannot read the jobs that need a restart", "err", err)
	}
	for i := range js {
		if js[i].Node != rt.cfg.Self {
			continue
		}
		if err := rt.cfg.Manager.Again(js[i]); err != nil && !errs.Has(err, errs.Stale) {
			rt.cfg.Log.Debug("cannot restart a job yet", "job", uint64(js[i].ID), "err", err)
		}
	}
}
