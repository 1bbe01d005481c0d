package replicas

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// FenceJob reports whether no volume will accept changes of a job's incarnations on a node any more, up to the given
// one. It asks the leaders for that, which they refuse while the node is responsive.
func (rs *Set) FenceJob(ctx context.Context, who ids.Node, job ids.Job, upTo ids.Incarnation) bool {
	return rs.holdsEverywhere(ctx, fenceQuery, server.FenceRequest{Node: who, Job: job, UpTo: upTo})
}

// Sessionless reports whether a node certainly has no session with any volume, so that its unflushed changes can
// never be committed. It asks the leaders to end the sessions that it finds.
func (rs *Set) Sessionless(ctx context.Context, who ids.Node) bool {
	return rs.holdsEverywhere(ctx, sessionQuery, server.FenceRequest{Node: who})
}

// holdsEverywhere reports whether every volume answers true. The root volume comes first, because a responsive node
// may have no other session.
func (rs *Set) holdsEverywhere(ctx context.Context, q query[server.FenceRequest, bool], req server.FenceRequest) bool {
	if rs.cfg.Catalog.Sync(ctx) != nil {
		return false
	}
	var others []ids.Volume
	for _, v := range rs.cfg.Catalog.Volumes().List {
		others = append(others, v.ID)
	}
	for _, volumes := range [][]ids.Volume{{0}, others} {
		answers, err := q.ask(ctx, rs, volumes, req)
		if err != nil {
			rs.cfg.Log.Debug("cannot fence a node in every volume yet", "node", req.Node, "err", err)
			return false
		}
		for _, holds := range answers {
			if !holds {
				return false
			}
		}
	}
	return true
}

var fenceQuery = query[server.FenceRequest, bool]{method: "replica.fence", barrier: true,
	answer: func(ctx context.Context, rs *Set, g *multiraft.Group, q server.FenceRequest) (bool, error) {
		f, err := meta.NewView(rs.host.State(), g.Space()).Fences(q.Node)
		return err == nil && f.Has(q.Job, q.UpTo) || rs.fence(ctx, g, q), nil
	}}

var sessionQuery = query[server.FenceRequest, bool]{method: "replica.sessionless", barrier: true,
	answer: func(ctx context.Context, rs *Set, g *multiraft.Group, q server.FenceRequest) (bool, error) {
		open, err := meta.NewView(rs.host.State(), g.Space()).Sessions()
		found := slices.ContainsFunc(open, func(s meta.SessionInfo) bool { return s.Node == q.Node })
		if found { // it would stay until that node is back
			rs.fence(ctx, g, q)
		}
		return !found, err
	}}

func (rs *Set) fence(ctx context.Context, g *multiraft.Group, q server.FenceRequest) bool {
	g.Use()
	leader, _ := g.Leader()
	if leader == 0 || ctx.Err() != nil {
		return false
	}
	q.Group = g.ID()
	_, err := rs.cfg.RPC.Call(ctx, leader, server.MethodFence, q, nil, nil)
	if err != nil {
		rs.cfg.Log.Debug("cannot fence a job or session yet", "job", uint64(q.Job), "node", q.Node, "err", err)
	}
	return err == nil
}
