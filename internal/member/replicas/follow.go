package replicas

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// confirmLimit bounds a linearizable read of placements.
	confirmLimit = 2 * time.Second
	// confirmAsked is how many other nodes are asked for it in turn.
	confirmAsked = 3
	// followRetry is the pause before replicas that could not be created or erased are tried again.
	followRetry = 500 * time.Millisecond
	// followBatch is how many volumes share one read of their placements. Prepare waits for a batch.
	followBatch = 64
)

// Follow opens, creates and erases replicas as the catalog changes, until ctx ends. It fails only if a replica is damaged.
func (rs *Set) Follow(ctx context.Context) error {
	var version uint64
	known, pending := map[ids.Volume]bool{}, map[ids.Volume]bool{}
	rs.changing <- struct{}{}
	maps.Copy(known, rs.unopened)
	<-rs.changing
	for ctx.Err() == nil {
		wake := rs.cfg.Catalog.Changed()
		changed, next, all := rs.cfg.Catalog.VolumesChanged(version)
		if version = next; all {
			maps.Copy(pending, known)
			for _, v := range rs.cfg.Catalog.AllVolumes() {
				pending[v.ID] = true
			}
		}
		for _, v := range changed {
			pending[v] = true
		}
		for v := range pending {
			if !rs.cfg.Catalog.Deleted(v) {
				known[v] = true
			} else if known[v] {
				delete(known, v)
				rs.cfg.Log.Info("volume deleted", "volume", uint64(v))
				rs.cfg.Deleted(v)
				rs.memory.forget(v)
			}
		}
		if err := rs.follow(ctx, pending); errs.Has(err, errs.Corrupt) {
			return err
		} else if err != nil && ctx.Err() == nil {
			rs.cfg.Log.Warn("cannot reconcile the volume replicas", "err", err)
		}
		var retry <-chan time.Time
		if len(pending) > 0 {
			retry = time.After(followRetry)
		}
		select {
		case <-ctx.Done():
		case <-wake:
		case <-retry:
		}
	}
	return nil
}

// Opening reports whether Follow has yet to open the stored replica of a volume that the catalog lists.
func (rs *Set) Opening() bool {
	return slices.ContainsFunc(rs.host.Groups(), func(g ids.Group) bool {
		v, is := g.Volume()
		if !is || rs.replica(g) != nil {
			return false
		}
		_, listed := rs.Record(v)
		return listed
	})
}

// follow deals with the pending volumes, and leaves those that need another attempt.
func (rs *Set) follow(ctx context.Context, pending map[ids.Volume]bool) (failed error) {
	var differing []ids.Volume
	for _, id := range slices.Sorted(maps.Keys(pending)) { // first what needs no majority
		if ctx.Err() != nil {
			return failed
		}
		rs.changing <- struct{}{}
		differs, err := rs.followLocally(ctx, id)
		<-rs.changing
		switch {
		case err != nil:
			failed = errors.Join(failed, err)
		case differs && (rs.spare(id) || rs.retains(id)): // it stays pending
		case differs:
			differing = append(differing, id)
		default:
			delete(pending, id)
		}
	}
	for batch := range slices.Chunk(differing, followBatch) {
		rs.changing <- struct{}{}
		done, err := rs.followConfirmed(ctx, batch)
		<-rs.changing
		for _, id := range done {
			delete(pending, id)
		}
		if errs.Has(err, errs.NoQuorum) {
			rs.cfg.Log.Debug("cannot create or erase replicas yet", "err", err)
			break
		}
		failed = errors.Join(failed, err)
	}
	return failed
}

// followLocally opens a stored replica, or erases that of a deleted volume. It reports whether the catalog asks for more.
func (rs *Set) followLocally(ctx context.Context, id ids.Volume) (differs bool, err error) {
	if rs.cfg.Catalog.Deleted(id) {
		if rs.retains(id) {
			return true, nil
		}
		return false, rs.erase(id, rs.host.Drop)
	}
	v, listed := rs.Record(id)
	if !listed { // the catalog is behind the disk, and will report the volume
		return false, nil
	}
	if rs.unopened[id] {
		if err := rs.create(ctx, &v); err != nil {
			return false, err
		}
	}
	return v.Placement.Keeps(rs.cfg.Self) != (rs.replica(id.Group()) != nil), nil
}

// spare reports whether a replica that has moved away may be the last copy, because no majority of the new voters is alive.
func (rs *Set) spare(id ids.Volume) bool {
	v, _ := rs.Record(id)
	alive := 0
	for _, n := range v.Placement.Voters {
		if rs.cfg.Catalog.Known()[n].State.Belongs() && rs.cfg.Alive(n) {
			alive++
		}
	}
	return rs.replica(id.Group()) != nil && 2*alive <= len(v.Placement.Voters)
}

// retains reports whether a volume has a stored replica that must not be erased, because the node has found two histories.
func (rs *Set) retains(id ids.Volume) bool {
	return rs.Contradiction() != nil && rs.host.Stores(id.Group())
}

// followConfirmed creates and erases replicas according to the current placements. The catalog is not enough: after a
// crash it may be older than what this node has already acted on.
func (rs *Set) followConfirmed(ctx context.Context, volumes []ids.Volume) (done []ids.Volume, failed error) {
	records, err := rs.placements(ctx, volumes)
	if err != nil {
		return nil, errs.E(errs.NoQuorum, "read the placement of volumes", "", "%v", err)
	}
	done = slices.Clone(volumes)
	for i := range records {
		v, r := &records[i], rs.replica(records[i].ID.Group())
		var err error
		switch keeps := v.Placement.Keeps(rs.cfg.Self); {
		case keeps && r == nil:
			err = rs.create(ctx, v)
		case keeps || r == nil:
		case r.Status().Commit > v.Placement.Index: // a recovery has taken the cluster state back
			rs.cfg.Log.Warn("keeping a replica that is newer than its removal", "volume", v.Name)
		default:
			rs.cfg.Log.Info("erasing a replica that has moved", "volume", v.Name, "voters", v.Placement.Voters)
			rs.memory.raiseFloor(v.ID, r.Status().Applied)
			err = rs.erase(v.ID, rs.host.Evict)
		}
		if err != nil {
			done, failed = slices.DeleteFunc(done, func(id ids.Volume) bool { return id == v.ID }), errors.Join(failed, err)
		}
	}
	return done, failed
}

// create opens a replica, which it creates unless it is stored. The volume's founders bootstrap the group, and other
// nodes are filled by its leader. It can be repeated after a crash.
func (rs *Set) create(ctx context.Context, v *state.Volume) (err error) {
	id := v.ID.Group()
	if !v.Founder(rs.cfg.Self) {
		err = rs.host.JoinAfter(ctx, id, v.Placement.Term, v.Placement.Index)
	} else if err = rs.host.Bootstrap(id, v.Voters); errs.Has(err, errs.Exists) {
		err = nil // it has begun
	}
	if err != nil {
		return errs.Wrap(err, "create a replica of volume", v.Name)
	}
	g, err := rs.host.Open(id, rs.cfg.Machine(v.ID))
	if err != nil {
		return errs.Wrap(err, "open the replica of volume", v.Name)
	}
	delete(rs.unopened, v.ID)
	rs.add(g)
	return nil
}

func (rs *Set) erase(v ids.Volume, drop func(ids.Group) error) error {
	r := rs.replica(v.Group())
	if r != nil {
		rs.remove(r)
	}
	if r != nil || rs.unopened[v] {
		rs.cfg.Dropping(v)
	}
	delete(rs.unopened, v)
	return drop(v.Group())
}

// MethodPlacements reads volumes linearizably for a witness: []ids.Volume -> []state.Volume, without the deleted ones.
const MethodPlacements = "replica.placements"

// Placement returns a volume's record after a read barrier, or class NotFound.
func (rs *Set) Placement(ctx context.Context, v ids.Volume) (state.Volume, error) {
	records, err := rs.placements(ctx, []ids.Volume{v})
	if err == nil && len(records) == 0 {
		err = errDeleted(v)
	}
	if err != nil {
		return state.Volume{}, err
	}
	return records[0], nil
}

// placements reads volumes' records linearizably. A witness asks other nodes. So does a leaving node first, because it may
// have lost its place in the cluster state's group without hearing of it.
func (rs *Set) placements(ctx context.Context, volumes []ids.Volume) (records []state.Volume, err error) {
	if rs.cfg.Role != state.RoleStore || rs.cfg.Catalog.Known()[rs.cfg.Self].State == state.Leaving {
		err = errs.E(errs.Unavailable, "", "", "no storage node is known")
		others := slices.DeleteFunc(rs.cfg.Catalog.StorageNodes(), func(n ids.Node) bool { return n == rs.cfg.Self })
		for _, n := range rs.aliveFirst(others)[:min(len(others), confirmAsked)] {
			call, cancel := context.WithTimeout(ctx, confirmLimit)
			_, err = rs.cfg.RPC.Call(call, n, MethodPlacements, volumes, nil, &records)
			if cancel(); err == nil {
				break
			}
		}
		if err == nil || rs.cfg.Role != state.RoleStore {
			return records, err
		}
	}
	return rs.localPlacements(ctx, volumes)
}

func (rs *Set) localPlacements(ctx context.Context, volumes []ids.Volume) (records []state.Volume, _ error) {
	ctx, cancel := context.WithTimeout(ctx, confirmLimit)
	defer cancel()
	if err := rs.cfg.State.Sync(ctx); err != nil {
		return nil, err
	}
	for _, id := range volumes {
		if v, err := rs.cfg.State.View().Volume(id); err == nil {
			records = append(records, v)
		} else if !errs.Has(err, errs.NotFound) {
			return nil, err
		}
	}
	return records, nil
}

func (rs *Set) servePlacements(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var volumes []ids.Volume
	if err := wire.Unmarshal(req, &volumes); err != nil {
		return nil, nil, err
	}
	if len(volumes) > followBatch {
		return nil, nil, errs.E(errs.TooLarge, "read placements", "", "%d volumes, limit %d", len(volumes), followBatch)
	}
	records, err := rs.localPlacements(ctx, volumes)
	return records, nil, err
}

// methodPrepare asks a node to have a replica of a volume: ids.Volume -> nothing.
const methodPrepare = "replica.prepare"

// Prepare returns once a node has a replica of a volume, and will erase it only after a later move. A leader calls it
// before it adds the node, which may be about to erase an earlier replica.
func (rs *Set) Prepare(ctx context.Context, n ids.Node, v ids.Volume) error {
	_, err := rs.cfg.RPC.Call(ctx, n, methodPrepare, v, nil, nil)
	return err
}

func (rs *Set) servePrepare(ctx context.Context, _ ids.Node, req, _ []byte) (_ any, _ []byte, err error) {
	var v ids.Volume
	if err := wire.Unmarshal(req, &v); err != nil {
		return nil, nil, err
	}
	select {
	case rs.changing <- struct{}{}:
	case <-ctx.Done():
		return nil, nil, errs.E(errs.Timeout, "", "", "%v is still changing other replicas", rs.cfg.Self)
	}
	defer func() { <-rs.changing }()
	if rs.replica(v.Group()) == nil {
		_, err = rs.followConfirmed(ctx, []ids.Volume{v})
	}
	if err == nil && rs.replica(v.Group()) == nil {
		err = errs.E(errs.Stale, "", "", "volume %d is not placed on %v", v, rs.cfg.Self)
	}
	return nil, nil, err
}
