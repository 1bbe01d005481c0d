package replicas

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// fencesAtOnce is how many volumes fence a job concurrently.
const fencesAtOnce = 16

// FenceJob reports whether no volume will accept changes of a job's incarnations on a node any more, up to the given
// one. It asks the leaders for that, which they refuse while the node is responsive.
func (rs *Set) FenceJob(ctx context.Context, who ids.Node, job ids.Job, upTo ids.Incarnation) bool {
	groups, err := rs.SyncAll(ctx)
	if err != nil {
		return false
	}
	q := server.FenceRequest{Node: who, Job: job, UpTo: upTo}
	if !rs.fence(ctx, rs.Root(), q) { // first, because a responsive node may have no other session
		return false
	}
	var wg sync.WaitGroup
	var failed atomic.Bool
	sem := make(chan struct{}, fencesAtOnce)
	for _, g := range groups {
		if g.ID() == ids.RootGroup {
			continue
		}
		sem <- struct{}{}
		wg.Go(func() {
			if !rs.fence(ctx, g, q) {
				failed.Store(true)
			}
			<-sem
		})
	}
	wg.Wait()
	return !failed.Load()
}

func (rs *Set) fence(ctx context.Context, g *multiraft.Group, q server.FenceRequest) bool {
	if f, err := meta.NewView(rs.host.State(), g.Space()).Fences(q.Node); err == nil && f.Has(q.Job, q.UpTo) {
		return true
	}
	leader, _ := g.Leader()
	if leader == 0 {
		return false
	}
	q.Group = g.ID()
	_, err := rs.cfg.RPC.Call(ctx, leader, server.MethodFence, q, nil, nil)
	if err != nil {
		rs.cfg.Log.Debug("cannot fence a job yet", "job", uint64(q.Job), "node", q.Node, "err", err)
	}
	return err == nil
}
