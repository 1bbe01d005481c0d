package node

import (
	"context"
	"errors"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// groups lists the groups of which this node has a replica: the record's, and those
// of the volumes in order.
func (n *Node) groups() []*multiraft.Group {
	if g := n.replicas.Load(); g != nil {
		return *g
	}
	return nil
}

// volumeMachine makes what applies the volume's commands; a witness has none.
func (n *Node) volumeMachine(v ids.Volume) multiraft.Machine {
	if n.disk.Role == state.RoleWitness {
		return nil
	}
	return &meta.Machine{
		OnBlocks:    func(names []ids.BlockName) { n.blocks.Ensure(v, names) },
		OnFreed:     func(bytes uint64) { n.blocks.Freed(bytes); n.vice.Freed(v.Group(), bytes) },
		OnFolded:    func(bytes uint64) { n.folded.Add(bytes) },
		OnInstalled: func() { n.blocks.Recheck(); n.vice.Freed(v.Group(), server.FreedUnknown) },
	}
}

// adopt makes a replica one of this node's. One goroutine does so at a time.
func (n *Node) adopt(g *multiraft.Group) {
	l := &leaderless{}
	n.leaderless.Store(g.ID(), l)
	g.Watch(l.watch)
	l.watch(g.Status())
	g.Watch(func(multiraft.Status) { n.nudge() })
	if n.vice != nil {
		n.serve(g)
	}
	all := append(slices.Clone(n.groups()), g)
	slices.SortFunc(all, func(a, b *multiraft.Group) int { return int(a.ID()) - int(b.ID()) })
	n.replicas.Store(&all)
}

// serve has a volume's clients served whenever its replica here leads.
func (n *Node) serve(g *multiraft.Group) {
	if v, is := g.ID().Volume(); is {
		n.vice.Add(g.ID(), g, server.NewState(n.host.State(), g.Space()), leaderBlocks{volumeBlocks{n.blocks, v}, n})
		g.Watch(func(multiraft.Status) { n.vice.Nudge(g.ID()) })
	}
}

// gone reports whether a volume was deleted: its number was given out and it is not
// there. Of one that is still to come here a list that is behind says nothing.
func gone(vs *state.Volumes, v ids.Volume) bool {
	return v != 0 && v < vs.Next && !slices.ContainsFunc(vs.List, func(x state.Volume) bool { return x.ID == v })
}

// tendVolumes makes this node's replicas of the volumes that it has heard of, and
// drops those of the volumes that are gone. Class Corrupt: a replica is damaged.
func (n *Node) tendVolumes() error {
	if n.host == nil {
		return nil
	}
	vs := n.volumes.Load()
	var failed error
	for i := range vs.List {
		if v := &vs.List[i]; n.host.Group(v.ID.Group()) == nil {
			failed = errors.Join(failed, errs.Wrap(n.makeReplica(v), "create a replica of volume", v.Name))
		}
	}
	for _, g := range n.host.Groups() {
		v, is := g.Volume()
		if !is || !gone(vs, v) {
			continue
		}
		n.cfg.Log.Info("volume deleted", "volume", uint64(v))
		if n.venus != nil {
			n.venus.Drop(v)
			n.vice.Drop(g)
			if u, err := meta.NewView(n.host.State(), multiraft.NewSpace(g)).Stat(); err == nil {
				n.blocks.Freed(u.Bytes)
			}
		}
		left := slices.DeleteFunc(slices.Clone(n.groups()), func(x *multiraft.Group) bool { return x.ID() == g })
		n.replicas.Store(&left)
		n.leaderless.Delete(g)
		failed = errors.Join(failed, n.host.Drop(g))
	}
	return failed
}

// makeReplica makes and opens this node's replica. The group begins on the nodes that
// the record names, all alike; others have theirs filled by its leader. One that a
// crash has left half made is made again.
func (n *Node) makeReplica(v *state.Volume) error {
	id := v.ID.Group()
	err := error(nil)
	if slices.Contains(v.Voters, n.id) {
		if err = n.host.Bootstrap(id, v.Voters); errs.Has(err, errs.Exists) {
			err = nil // it has begun
		}
	} else {
		err = n.host.Join(id)
	}
	if err != nil {
		return err
	}
	g, err := n.host.Open(id, n.volumeMachine(v.ID))
	if err == nil {
		n.adopt(g)
	}
	return err
}

// findVolume returns nil if there is such a volume and class NotFound if it is gone.
// One that this node has not heard of is asked for.
func (n *Node) findVolume(ctx context.Context, v ids.Volume) error {
	for fresh := false; ; fresh = true {
		vs := n.volumes.Load()
		switch {
		case slices.ContainsFunc(vs.List, func(x state.Volume) bool { return x.ID == v }):
			return nil
		case gone(vs, v) || fresh:
			return errs.E(errs.NotFound, "use volume", "", "volume %d no longer exists", v)
		}
		if _, err := n.rec.ReadIndex(ctx); err != nil {
			return err
		}
		if err := n.refreshMembers(); err != nil {
			return err
		}
	}
}

// volumeOf returns what is known of a volume.
func (n *Node) volumeOf(v ids.Volume) (state.Volume, bool) {
	vs := n.volumes.Load()
	i := slices.IndexFunc(vs.List, func(x state.Volume) bool { return x.ID == v })
	if i < 0 {
		return state.Volume{}, false
	}
	return vs.List[i], true
}
