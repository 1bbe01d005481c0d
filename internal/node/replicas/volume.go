package replicas

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/node/catalog"
)

// SyncAll is Sync for all volumes, and returns their replicas.
func (rs *Set) SyncAll(ctx context.Context) (out []*multiraft.Group, err error) {
	// One may be so young that this node has no replica of it yet.
	if err := rs.cfg.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	for _, g := range rs.All() {
		if _, is := g.ID().Volume(); is {
			out = append(out, g)
		}
	}
	for _, v := range rs.cfg.Catalog.Volumes().List {
		if !slices.ContainsFunc(out, func(g *multiraft.Group) bool { return g.ID() == v.ID.Group() }) {
			return nil, errs.E(errs.Unavailable, "read volumes", v.Name, "this node has no replica of it yet")
		}
	}
	for _, g := range out {
		if _, err := g.ReadIndex(ctx); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// Sessionless reports whether a node certainly has no session with any volume, so that its unflushed changes can
// never be committed. It asks the leader to end a session that it finds.
func (rs *Set) Sessionless(ctx context.Context, who ids.Node) bool {
	groups, err := rs.SyncAll(ctx)
	if err != nil {
		return false
	}
	for _, g := range groups {
		open, err := meta.NewView(rs.host.State(), g.Space()).Sessions()
		if err != nil {
			return false
		}
		if slices.ContainsFunc(open, func(s meta.SessionInfo) bool { return s.Node == who }) {
			// It would stay until that node is back.
			if leader, _ := g.Leader(); leader != 0 {
				if _, err := rs.cfg.RPC.Call(ctx, leader, server.MethodFence, server.FenceRequest{Caller: server.Caller{Group: g.ID()}, Node: who}, nil, nil); err != nil {
					rs.cfg.Log.Debug("cannot end an unresponsive node's session yet", "node", who, "err", err)
				}
			}
			return false
		}
	}
	return true
}

// WalkBlocks yields every block of every volume, including volumes whose replicas are not open yet.
func (rs *Set) WalkBlocks(yield func(ids.Volume, ids.BlockName) bool) error {
	snap := rs.host.State().NewSnapshot()
	more := true
	var err error
	for _, g := range rs.host.Groups() {
		if v, is := g.Volume(); is && more && err == nil {
			err = meta.NewView(snap, multiraft.NewSpace(g)).WalkBlocks(func(b ids.BlockName, _ uint32) bool {
				more = yield(v, b)
				return more
			})
		}
	}
	return errors.Join(err, snap.Close())
}

// Applied returns the total number of applied entries in the volumes' logs.
func (rs *Set) Applied() (entries uint64) {
	for _, g := range rs.All() {
		if _, is := g.ID().Volume(); is {
			entries += g.Status().Applied
		}
	}
	return entries
}

// of returns this node's replica of a volume's metadata.
func (rs *Set) of(v ids.Volume) (*multiraft.Group, error) {
	if g := rs.host.Group(v.Group()); g != nil {
		return g, nil
	}
	if vs := rs.cfg.Catalog.Volumes(); catalog.Deleted(vs, v) {
		return nil, errs.E(errs.NotFound, "read volume", "", "volume %d no longer exists", v)
	}
	return nil, errs.E(errs.Unavailable, "read volume", "", "this node has no replica of volume %d yet", v)
}

// View calls f with a consistent view of the local replica of a volume.
func (rs *Set) View(v ids.Volume, f func(meta.View) error) error {
	g, err := rs.of(v)
	if err != nil {
		return err
	}
	snap := rs.host.State().NewSnapshot()
	err = f(meta.NewView(snap, g.Space()))
	return errors.Join(err, snap.Close())
}

// Sync waits until the local replica of a volume has everything that was acknowledged before the call.
func (rs *Set) Sync(ctx context.Context, v ids.Volume) error {
	g, err := rs.of(v)
	if err == nil {
		_, err = g.ReadIndex(ctx)
	}
	return err
}

// leaderRetry is the pause before a volume's leader is looked for again.
const leaderRetry = 100 * time.Millisecond

// CallLeader calls a volume's leader, following leader changes until ctx ends. The result twice means that an
// earlier attempt may have taken effect.
func (rs *Set) CallLeader(ctx context.Context, v state.Volume, method string, req, resp any) (twice bool, err error) {
	last := error(errs.E(errs.NoQuorum, "", "", "the volume has no leader").WithRemedy("unum status"))
	for ; ctx.Err() == nil; clock.Sleep(ctx, leaderRetry) {
		g, err := rs.of(v.ID)
		if errs.Has(err, errs.NotFound) {
			return twice, err
		}
		if err != nil { // the volume was just made
			last = err
			continue
		}
		leader, _ := g.Leader()
		if leader == 0 {
			continue
		}
		_, err = rs.cfg.RPC.Call(ctx, leader, method, req, nil, resp)
		switch errs.ClassOf(err) {
		case errs.Unavailable, errs.Timeout, errs.NoQuorum, errs.Busy:
			twice = true
		case errs.NotLeader:
		default:
			return twice, err
		}
		last = err
	}
	return twice, last
}

// Usage returns a volume's usage according to the local replica.
func (rs *Set) Usage(g *multiraft.Group) (meta.Usage, error) {
	return meta.NewView(rs.host.State(), g.Space()).Stat()
}

// Holders lists the nodes with a full replica of a volume, best first: the leader, the other voters, then the
// learners. It is empty if none is known.
func (rs *Set) Holders(v ids.Volume) []ids.Node {
	g, err := rs.of(v)
	if err != nil {
		return nil
	}
	st := g.Status()
	var out []ids.Node
	for _, n := range slices.Concat([]ids.Node{st.Leader}, st.Voters, st.Learners) {
		if n != 0 && !rs.cfg.Catalog.IsWitness(n) && !slices.Contains(out, n) {
			out = append(out, n)
		}
	}
	return out
}
