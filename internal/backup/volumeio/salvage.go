package volumeio

import (
	"context"
	"errors"
	"slices"

	"github.com/unum-os/unum/internal/fs/archive"
)

// A Salvage describes the restore of a damaged chain, which Receive cannot read as a stream.
type Salvage struct {
	Chain []*archive.Stored
	// First is the snapshot of the chain's full archive. After an interruption, the volume looks as if that archive's
	// receive had been interrupted, so either way of restoring can follow.
	First archive.Snapshot
	// Received is the snapshot up to which Receive has applied the chain before it met the damage, if any.
	Received *archive.Snapshot
	// Snapshot names the snapshot that records the result. It gets the time of First.
	Snapshot string
}

// Salvage restores all files of a chain that its damage has not touched, and returns the others. It first empties a
// volume that has an earlier state of the chain, whose files would otherwise pass for the backed-up ones.
func (r *Receiver) Salvage(ctx context.Context, s Salvage) (lost []archive.Loss, err error) {
	if err := r.init(ctx); err != nil {
		return nil, err
	}
	h := &archive.Head{Snapshot: archive.Snapshot{Name: s.Snapshot, Time: s.First.Time}, Since: s.Received}
	for _, a := range slices.Backward(s.Chain) {
		head, err := a.Head(ctx)
		if err != nil {
			return nil, err
		} else if head != nil {
			h.Settings = head.Settings
			break
		}
	}
	if s.Received != nil {
		if err := r.discardReceived(h); err != nil {
			return nil, err
		}
	}
	all, snapshots, there, err := r.findVolume()
	if err != nil {
		return nil, err
	}
	err = r.receiveFull(h, all, snapshots, !there, func(before string) error {
		t, err := r.open()
		if err != nil {
			return err
		}
		if lost, err = t.Salvage(ctx, s.Chain); err != nil {
			err = errors.Join(err, t.Clear())
		}
		if err := errors.Join(err, t.Close()); err != nil {
			return err
		}
		if _, err := r.snapshotAt(h, h.Snapshot.Name); err != nil {
			return err
		}
		return DropSnapshot(ctx, r.Client, r.Volume, before)
	})
	if err == nil && r.settings != nil {
		err = r.setAccess(*r.settings)
	}
	return lost, err
}

// discardReceived empties a volume that is still as in the snapshot h.Since, and deletes that snapshot.
func (r *Receiver) discardReceived(h *archive.Head) error {
	all, _, _, err := r.findVolume()
	if err == nil {
		_, err = r.snapshotUnchanged(h, r.Force)
	}
	if err != nil {
		return err
	}
	t, err := r.open()
	if err != nil {
		return err
	}
	defer t.Close()
	if err := DropSnapshot(r.ctx, r.Client, r.Volume, h.Since.Name); err != nil {
		return err
	}
	return t.Wipe(r.isMountPoint(all))
}
