package replicas

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
)

const (
	// resignAtOnce is how many leaderships Resign transfers at a time.
	resignAtOnce = 32
	// successorLag is how far a voter may lag and still get a leadership. The group accepts no proposal while it catches up.
	successorLag = 500 * time.Millisecond
)

// Resign transfers this node's leaderships to other voters until ctx ends, so that their groups need no election when the
// daemon exits. It begins with the cluster state and the root volume, and returns the volumes that have a new leader.
func (rs *Set) Resign(ctx context.Context) (transferred []ids.Volume) {
	var mu sync.Mutex
	var transfers errgroup.Group
	transfers.SetLimit(resignAtOnce)
	for _, g := range rs.All() {
		if !g.IsLeader() || ctx.Err() != nil {
			continue
		}
		transfers.Go(func() error {
			to := rs.successor(g.Status())
			if to == 0 {
				return nil
			}
			err := g.TransferLeadership(ctx, to)
			if v, is := g.ID().Volume(); is && err == nil {
				mu.Lock()
				defer mu.Unlock()
				transferred = append(transferred, v)
			}
			return err
		})
	}
	if err := transfers.Wait(); err != nil {
		rs.cfg.Log.Info("cannot transfer all leaderships; their groups will hold elections", "err", err)
	}
	return transferred
}

// successor returns a storage node that could lead a group at once, or 0. The group's number spreads the choice.
func (rs *Set) successor(st multiraft.Status) ids.Node {
	able := slices.DeleteFunc(slices.Clone(st.Voters), func(n ids.Node) bool {
		p := st.Progress[n]
		// Progress.CaughtUp would not do: it is false for a moment after each of the leader's quorum checks.
		current := p.State == "replicate" && p.Lag < successorLag
		return n == rs.cfg.Self || !current || !rs.cfg.Catalog.KeepsFiles(n) || !rs.cfg.Alive(n) || !rs.cfg.RPC.Connected(n)
	})
	if len(able) == 0 {
		return 0
	}
	return able[uint64(st.Group)%uint64(len(able))]
}
