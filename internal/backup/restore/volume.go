package restore

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
)

// restoreVolume restores one volume as a new volume of a cluster that may be in use.
func (r *restorer) restoreVolume(ctx context.Context) error {
	var names []string
	for _, v := range r.Backup.Volumes {
		names = append(names, v.Name)
	}
	i := slices.Index(names, r.Volume)
	if i < 0 {
		return errs.E(errs.NotFound, "", "", "backup %s has no volume %q, only %s", r.Backup.ID, r.Volume, volumeio.Quote(strings.Join(names, ", ")))
	}
	v := r.Backup.Volumes[i]
	to, err := r.receiverFor(ctx, v)
	if err == nil {
		err = r.Backup.Has(v)
	}
	if err == nil {
		err = r.receive(ctx, v, to)
	}
	switch {
	case err == nil:
		r.dropSnapshots(ctx, v, to.Volume)
	case errs.Has(err, errs.NotEmpty):
		err = errs.E(errs.NotEmpty, "", "", "volume %s exists and is in use", to.Volume).WithRemedy("add --as NAME to restore it as another volume, or delete that one first")
	case errs.Has(err, errs.Busy) && !r.Force:
		err = withRemedy(err, "if an earlier restore was interrupted, add --force, which discards the changes made to the volume since")
	}
	return err
}

// receiverFor says where a single volume goes. Class NotEmpty: that volume was itself backed up.
func (r *restorer) receiverFor(ctx context.Context, v repo.Volume) (to *volumeio.Receiver, err error) {
	to = &volumeio.Receiver{Volume: cmp.Or(r.As, v.Name), Force: r.Force}
	if r.To != "" {
		if to.At, err = resolveParent(r.To); err != nil {
			return to, err
		}
	} else if r.As == "" && r.Backup.Unplaced == nil {
		to.At = filepath.Join(r.cluster.Mount, string(v.Path))
	}
	volumes, err := r.cluster.Volumes(ctx)
	// The originals have the backup's snapshot, which would pass for progress.
	if old := volumes[to.Volume]; old != nil && r.cluster.ID == r.Backup.Cluster &&
		slices.ContainsFunc(r.Backup.Volumes, func(v repo.Volume) bool { return v.Number == old.Id }) {
		err = errs.NotEmpty.Err()
	}
	return to, err
}

// received returns the positions of the archives whose snapshots a volume has, in order.
func (r *restorer) received(ctx context.Context, archives []repo.Archive, volume string) (positions []int, err error) {
	snapshots, err := r.cluster.Snapshots(ctx)
	for i, a := range archives {
		if slices.ContainsFunc(snapshots, func(s volumeio.Snapshot) bool {
			return s.Volume == volume && s.Name == a.Snapshot && s.Taken.AsTime().UnixNano() == a.Taken
		}) {
			positions = append(positions, i)
		}
	}
	return positions, err
}

// receive applies the archives of v that an interrupted restore has not applied.
func (r *restorer) receive(ctx context.Context, v repo.Volume, to *volumeio.Receiver) error {
	to.Client, to.DropBase, to.Settings, to.Err = r.cluster.Client, true, true, r.Notices
	if err := to.DropUnchecked(ctx); err != nil {
		return err
	}
	archives := r.Backup.Archives(v)
	done, err := r.received(ctx, r.progressSnapshots(v), to.Volume)
	next := slices.Max(append(done, -1)) + 1
	switch {
	case err != nil:
		return err
	case next >= len(archives) && r.Volume != "": // it may have changed since, or lack its settings
		return errs.NotEmpty.Err()
	case next > len(archives):
		return r.findLosses(ctx, v)
	case next == len(archives):
		return nil
	}
	if err = r.Backup.Complete(ctx, v); err == nil {
		err = r.receiveChain(ctx, v, to, next)
	}
	if errs.Has(err, errs.Corrupt) || errs.Has(err, errs.IO) {
		return r.salvage(ctx, v, to, err)
	}
	return err
}

func (r *restorer) receiveChain(ctx context.Context, v repo.Volume, to *volumeio.Receiver, first int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return to.Receive(ctx, r.Backup.ReadChain(ctx, v, first))
}

// progressSnapshots returns the snapshots that can record the progress of a volume, in the order of that progress.
func (r *restorer) progressSnapshots(v repo.Volume) []repo.Archive {
	return append(slices.Clone(r.Backup.Archives(v)), r.salvageSnapshot(v))
}

// dropSnapshots deletes the snapshots that recorded the progress. They would hold space for ever.
func (r *restorer) dropSnapshots(ctx context.Context, v repo.Volume, volume string) {
	snapshots := r.progressSnapshots(v)
	done, err := r.received(ctx, snapshots, volume)
	for _, i := range done {
		err = errors.Join(err, volumeio.DropSnapshot(ctx, r.cluster.Client, volume, snapshots[i].Snapshot))
	}
	if err != nil {
		r.Progress.Notef("volume %s keeps a snapshot that you can delete: %s", volume, errs.Line(err))
	}
}
