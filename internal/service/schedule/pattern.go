package schedule

import (
	"context"
	"fmt"
	"path"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/schedulestate"
)

const (
	// volumesAtOnce is how many volumes a schedule with a pattern works on concurrently.
	volumesAtOnce = 8
	// listLimit bounds the listing of one volume's snapshots, so that volumes without a majority delay the others little.
	listLimit = 20 * time.Second
)

// matching lists the mounted volumes whose names match a pattern, and unless alone is set, those inside them. It fails if there is none.
func matching(ctx context.Context, volumes Volumes, pattern string, alone bool) (found []*api.Volume, _ error) {
	if _, err := path.Match(pattern, ""); err != nil {
		return nil, errs.E(errs.Invalid, "", "", "%q is not a valid pattern", pattern)
	}
	all, err := volumes.List(ctx, &api.ListVolumesRequest{Brief: true})
	if err != nil {
		return nil, err
	}
	selected := map[uint32]bool{}
	for _, v := range all.Volumes { // by their numbers, so each follows the one that contains it
		match, _ := path.Match(pattern, v.Name)
		if selected[v.Id] = match || !alone && v.Parent != nil && selected[*v.Parent]; selected[v.Id] && v.State == state.VolumeMounted.String() && v.MirrorOf == "" {
			found = append(found, v)
		}
	}
	if len(found) == 0 {
		return nil, errs.E(errs.NotFound, "", "", "no volume's name matches %q", pattern).WithRemedy("unum volume list")
	}
	return found, nil
}

// rotation is one run of a schedule with a pattern.
type rotation struct {
	*schedulestate.Schedule
	alone   bool // see leavesOutNested
	volumes Volumes
	current func(context.Context) error // fails unless the retention rule is still the owner's wish
}

// run rotates the snapshots of all matching volumes. One that fails does not stop the others.
func (r rotation) run(ctx context.Context) error {
	listing, cancel := context.WithTimeout(ctx, snapshotLimit)
	defer cancel()
	all, err := matching(listing, r.volumes, r.Volume, r.alone)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var wg sync.WaitGroup
	failed, slots := make([]error, len(all)), make(chan struct{}, volumesAtOnce)
	for i, v := range all {
		if slots <- struct{}{}; ctx.Err() != nil {
			break
		}
		wg.Go(func() {
			defer func() { <-slots }()
			if failed[i] = r.rotate(ctx, v); failed[i] == errChanged {
				stop(errChanged)
			}
		})
	}
	if wg.Wait(); ctx.Err() != nil {
		return context.Cause(ctx)
	}
	var first error
	count := 0
	for _, err := range failed {
		if err == nil {
			continue
		}
		if count++; first == nil {
			first = err
		}
	}
	if first != nil {
		return fmt.Errorf("%d of %d volumes failed; the first: %w", count, len(all), first)
	}
	return nil
}

var errChanged error = errs.E(errs.Stale, "", "", "the schedule has changed")

// rotate takes a snapshot of a volume unless the schedule's last one still equals it, and deletes the expired ones.
func (r rotation) rotate(ctx context.Context, v *api.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, snapshotLimit)
	defer cancel()
	listing, cancel := context.WithTimeout(ctx, listLimit)
	defer cancel()
	list, err := r.volumes.ListSnapshots(listing, &api.ListSnapshotsRequest{Volume: v.Name})
	if errs.Has(err, errs.NotFound) { // it was deleted meanwhile
		return nil
	} else if err != nil {
		return err
	}
	var own []string
	snap, needed := r.SnapshotOf(v.Id), true
	for _, x := range list.Snapshots {
		if old := (schedulestate.Snapshot{Name: x.Name, Taken: x.Taken.AsTime().UnixNano()}); r.Owns(v.Id, old) {
			own, needed = append(own, x.Name), needed && !x.Unchanged && old != snap
		}
	}
	if needed {
		if _, err := r.volumes.Snapshot(ctx, &api.SnapshotRequest{Volume: v.Name, Name: snap.Name, Taken: timestamppb.New(time.Unix(0, snap.Taken))}); err != nil {
			return err
		}
		own = append(own, snap.Name)
	}
	expired := own[:max(len(own)-int(max(r.Keep, 1)), 0)]
	if len(expired) == 0 {
		return nil
	}
	if err := r.current(ctx); err != nil {
		return err
	}
	for _, name := range expired {
		if _, err := r.volumes.DeleteSnapshot(ctx, &api.DeleteSnapshotRequest{Volume: v.Name, Name: name}); err != nil && !errs.Has(err, errs.NotFound) {
			return errs.Wrap(err, "volume", v.Name)
		}
	}
	return nil
}

// unchanged returns errChanged if a schedule was changed or removed.
func (s *Server) unchanged(ctx context.Context, o state.Object) error {
	if err := s.cfg.Store.State.Sync(ctx); err != nil {
		return err
	}
	now, err := s.cfg.Store.State.View().Object(o.Kind, o.Name)
	if errs.Has(err, errs.NotFound) || err == nil && now.Mod != o.Mod {
		return errChanged
	}
	return err
}
