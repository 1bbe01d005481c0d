package volumes

import (
	"context"
	"log/slog"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/node/replicas"
	"github.com/unum-os/unum/internal/store/block"
)

// CollectorConfig holds the dependencies of a Collector.
type CollectorConfig struct {
	Log      *slog.Logger
	RPC      *rpc.Endpoint
	Replicas *replicas.Set
	Blocks   *block.Client
}

// Collector drives the volumes' part of garbage collection.
type Collector struct {
	cfg CollectorConfig
}

// NewCollector creates the Collector.
func NewCollector(cfg CollectorConfig) *Collector { return &Collector{cfg: cfg} }

const (
	// CollectRetry is the pause before a volume's leader is asked again for another collection.
	CollectRetry = time.Second
	// collectLimit bounds the waiting for all volumes: their leaders let collections begin
	// some seconds after each other, and may change meanwhile.
	collectLimit = 2 * time.Minute
)

// Settle waits until every volume has begun enough collections that its log refuses blocks stored before the
// call.
func (gc *Collector) Settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, collectLimit)
	defer cancel()
	groups, err := gc.cfg.Replicas.SyncAll(ctx)
	if err != nil {
		return err
	}
	until := map[ids.Group]uint64{}
	for _, g := range groups {
		u, err := gc.cfg.Replicas.Usage(g)
		if err != nil {
			return err
		}
		until[g.ID()] = u.Collections + meta.StoredFor
	}
	for { // all at the same time
		waits := false
		for _, g := range groups {
			if gc.cfg.Replicas.Host().Group(g.ID()) == nil { // the volume was deleted meanwhile
				continue
			}
			u, err := gc.cfg.Replicas.Usage(g)
			if err != nil {
				return err
			}
			if u.Collections >= until[g.ID()] {
				continue
			}
			waits = true
			leader, _ := g.Leader()
			if leader == 0 {
				continue
			}
			q := server.CollectRequest{Caller: server.Caller{Group: g.ID()}, After: u.Collections, Urgent: gc.cfg.Blocks.Urgent()}
			if _, err := gc.cfg.RPC.Call(ctx, leader, server.MethodCollect, q, nil, nil); err != nil {
				gc.cfg.Log.Debug("cannot start garbage collection yet", "group", uint64(g.ID()), "err", err)
			}
		}
		if !waits {
			return nil
		}
		if !clock.Sleep(ctx, CollectRetry) {
			return errs.E(errs.Timeout, "collect blocks", "", "not every volume has a reachable leader")
		}
	}
}
