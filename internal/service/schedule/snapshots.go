package schedule

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/service/schedulestate"
)

// Volumes is the part of the control API that manages snapshots. It checks the rights of the context's caller.
type Volumes interface {
	List(context.Context, *api.ListVolumesRequest) (*api.ListVolumesResponse, error)
	Snapshot(context.Context, *api.SnapshotRequest) (*api.SnapshotResponse, error)
	ListSnapshots(context.Context, *api.ListSnapshotsRequest) (*api.ListSnapshotsResponse, error)
	DeleteSnapshot(context.Context, *api.DeleteSnapshotRequest) (*api.DeleteSnapshotResponse, error)
}

// snapshotLimit bounds a snapshot together with the deletion of old ones.
const snapshotLimit = 5 * time.Minute

// startSnapshot completes a recorded run in the background, so that a volume without a leader delays no other schedule.
func (s *Server) startSnapshot(ctx context.Context, e entry) {
	if _, busy := s.taking.LoadOrStore(e.object.Name, nil); busy {
		return
	}
	s.workers.Go(func() {
		defer s.taking.Delete(e.object.Name)
		err := s.rotate(ctx, &e)
		if ctx.Err() != nil {
			return // the next leader repeats it
		}
		e.finish(err)
		if err := s.save(ctx, &e, nil); err != nil && !overtaken(err) {
			s.cfg.Log.Warn("cannot record a scheduled snapshot yet", "schedule", e.object.Name, "err", err)
		}
	})
}

// leavesOutNested reports whether a schedule takes no snapshots of the volumes inside its own.
func leavesOutNested(alone bool, v clusterversion.Version) bool {
	return alone || !v.Has(clusterversion.NestedSchedules)
}

// rotate takes the run's snapshot and then deletes the expired ones, with the owner's current rights.
func (s *Server) rotate(ctx context.Context, e *entry) error {
	ctx = api.WithPeer(ctx, socket.Cred{UID: e.object.Owner})
	version, err := s.cfg.Store.State.View().Version()
	if err != nil {
		return err
	}
	alone := leavesOutNested(e.Alone, version)
	if schedulestate.IsPattern(e.Volume) {
		return rotation{&e.Schedule, alone, s.cfg.Volumes, func(ctx context.Context) error { return s.unchanged(ctx, e.object) }}.run(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, snapshotLimit)
	defer cancel()
	snap := e.Last.Snapshot
	if _, err := s.cfg.Volumes.Snapshot(ctx, &api.SnapshotRequest{Volume: e.Volume, Name: snap.Name, Nested: !alone, Taken: timestamppb.New(time.Unix(0, snap.Taken))}); err != nil {
		return err
	}
	list, err := s.cfg.Volumes.ListSnapshots(ctx, &api.ListSnapshotsRequest{Volume: e.Volume})
	if err != nil {
		return err
	}
	var existing []schedulestate.Snapshot
	for _, x := range list.Snapshots {
		existing = append(existing, schedulestate.Snapshot{Name: x.Name, Taken: x.Taken.AsTime().UnixNano()})
	}
	expired := e.Expire(existing)
	if err := s.save(ctx, e, nil); err != nil { // proves that the retention rule is still the owner's wish
		return err
	}
	for _, old := range expired {
		if _, err := s.cfg.Volumes.DeleteSnapshot(ctx, &api.DeleteSnapshotRequest{Volume: e.Volume, Name: old.Name, Nested: true}); err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
	}
	return nil
}
