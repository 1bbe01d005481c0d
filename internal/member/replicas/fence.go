package replicas

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// FenceJob reports whether no volume will accept changes of a job's incarnations on a node any more, up to the given
// one. It is false while the node is responsive. The caller repeats it until it is true; see docs/internals/fencing.md.
func (rs *Set) FenceJob(ctx context.Context, who ids.Node, job ids.Job, upTo ids.Incarnation) bool {
	done, err := rs.fenceJob(ctx, meta.FenceJob{Node: who, Job: job, UpTo: upTo})
	if err != nil {
		rs.cfg.Log.Debug("cannot fence a job yet", "job", uint64(job), "node", who, "err", err)
	}
	return done
}

func (rs *Set) fenceJob(ctx context.Context, f meta.FenceJob) (bool, error) {
	record, err := missedStore.Get(rs.cfg.State.View(), missedName(f))
	if err != nil {
		return false, err
	}
	m := &record.Value
	if record.Mod != 0 {
		return m.Effective || len(rs.unfenced(ctx, f, m.Volumes)) == 0, nil
	}
	// From here on, the node must hear of the fence before it uses a new session with any volume.
	if err := rs.fence(ctx, 0, fenceRequest(f)); err != nil {
		return false, err
	}
	if err := rs.cfg.Catalog.Sync(ctx); err != nil {
		return false, err
	}
	var others []ids.Volume
	for _, v := range rs.cfg.Catalog.Volumes().List {
		others = append(others, v.ID)
	}
	asking, cancel := share(ctx, queryLimit) // the rest of the time is for the record
	defer cancel()
	answers, _ := fenceQuery.ask(asking, rs, others, fenceRequest(f)) // the answers show which have failed
	m.Fence = f
	for _, v := range others {
		if fenced, answered := answers[v]; answered && !fenced {
			return false, nil
		} else if !answered && !rs.cfg.Catalog.Deleted(v) {
			m.Volumes = append(m.Volumes, v)
		}
	}
	if len(m.Volumes) == 0 {
		return true, nil
	}
	return false, rs.saveMissed(ctx, &record)
}

func fenceRequest(f meta.FenceJob) server.FenceRequest {
	return server.FenceRequest{Node: f.Node, Job: f.Job, UpTo: f.UpTo}
}

// unfenced tries to fence a job in some volumes, and returns those that are left.
func (rs *Set) unfenced(ctx context.Context, f meta.FenceJob, volumes []ids.Volume) []ids.Volume {
	ctx, cancel := share(ctx, queryLimit)
	defer cancel()
	answers, _ := fenceQuery.ask(ctx, rs, volumes, fenceRequest(f)) // the answers show which have failed
	return slices.DeleteFunc(slices.Clone(volumes), func(v ids.Volume) bool { return answers[v] || rs.cfg.Catalog.Deleted(v) })
}

// Sessionless reports whether a node certainly has no session with any volume, so that its unflushed changes can
// never be committed. It asks the leaders to end the sessions that it finds.
func (rs *Set) Sessionless(ctx context.Context, who ids.Node) bool {
	if rs.cfg.Catalog.Sync(ctx) != nil {
		return false
	}
	var all []ids.Volume
	for _, v := range rs.cfg.Catalog.AllVolumes() {
		all = append(all, v.ID)
	}
	for _, volumes := range [][]ids.Volume{all[:1], all[1:]} { // a responsive node may have no other session than the first
		answers, err := sessionQuery.ask(ctx, rs, volumes, server.FenceRequest{Node: who})
		if err != nil {
			rs.cfg.Log.Debug("cannot ask every volume for a node's session yet", "node", who, "err", err)
			return false
		}
		for _, none := range answers {
			if !none {
				return false
			}
		}
	}
	return true
}

// fenceQuery writes only to the volumes with which the node has a session, so the others stay asleep.
var fenceQuery = query[server.FenceRequest, bool]{method: "replica.fence", barrier: true, patient: true,
	answer: func(ctx context.Context, rs *Set, g *multiraft.Group, q server.FenceRequest) (bool, error) {
		if found, err := rs.hasSession(g, q.Node); !found || err != nil {
			return !found, err
		}
		v, _ := g.ID().Volume()
		f, err := meta.NewView(rs.host.State(), g.Space()).Fences(q.Node)
		return err == nil && f.Has(q.Job, q.UpTo) || rs.fence(ctx, v, q) == nil, nil
	}}

var sessionQuery = query[server.FenceRequest, bool]{method: "replica.sessionless", barrier: true,
	answer: func(ctx context.Context, rs *Set, g *multiraft.Group, q server.FenceRequest) (bool, error) {
		found, err := rs.hasSession(g, q.Node)
		if v, _ := g.ID().Volume(); found { // it would stay until that node is back
			_ = rs.fence(ctx, v, q) // the caller asks again
		}
		return !found, err
	}}

func (rs *Set) hasSession(g *multiraft.Group, n ids.Node) (bool, error) {
	open, err := meta.NewView(rs.host.State(), g.Space()).Sessions()
	return slices.ContainsFunc(open, func(s meta.SessionInfo) bool { return s.Node == n }), err
}

// fence sends a request to a volume's leader, once.
func (rs *Set) fence(ctx context.Context, v ids.Volume, q server.FenceRequest) error {
	leader := rs.Leader(ctx, v)
	if leader == 0 {
		return errs.E(errs.NoQuorum, "", "", "volume %d has no leader", v)
	}
	q.Group = v.Group()
	_, err := rs.cfg.RPC.Call(ctx, leader, server.MethodFence, q, nil, nil)
	if err != nil && !errs.Has(err, errs.Busy) {
		rs.ForgetLeader(v, leader)
	}
	return err
}
