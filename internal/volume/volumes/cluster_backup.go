package volumes

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/tx"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// SnapshotAll takes snapshots of volumes that split no transaction, and passes them to use, with the nodes whose last
// changes they may lack. If anything fails, it deletes them. The caller has checked the rights.
func (sv *Service) SnapshotAll(ctx context.Context, m *tx.Manager, names []string, name string, use func(taken []*api.Snapshot, without []uint64) error) (err error) {
	if err := validSnapshot(name); err != nil {
		return err
	}
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return stateclient.NoResponse(err)
	}
	all, numbers := make([]state.Volume, len(names)), make([]ids.Volume, len(names))
	for i, volume := range names {
		if all[i], err = sv.knownVolume(volume); err != nil {
			return errs.Wrap(err, "create a snapshot of volume", volume)
		}
		numbers[i] = all[i].ID
	}
	if err := sv.cfg.Replicas.SyncEach(ctx, numbers); err != nil {
		return errs.Wrap(err, "create snapshots", name)
	}
	if err := eachVolume(all, func(_ int, v state.Volume) error {
		err := sv.checkNewSnapshot(ctx, v, name)
		if err == nil {
			err = sv.flushOwn(ctx, v.ID)
		}
		return errs.Wrap(err, "create a snapshot of volume", v.Name)
	}); err != nil {
		return err
	}
	now := time.Now().UnixNano()
	timeOf := func(v ids.Volume) int64 { return now + int64(v) } // a receiver tells snapshots apart by name and time
	defer func() {
		if err != nil {
			sv.dropAll(ctx, all, name, timeOf)
		}
	}()
	replies, err := m.Snapshot(ctx, numbers, name, timeOf)
	if err != nil {
		return errs.Wrap(err, "create snapshots", name)
	}
	var taken []*api.Snapshot
	var without []uint64
	paths := sv.paths(ctx, all)
	for i, r := range replies {
		taken, without = append(taken, showSnapshot(all[i], paths[i], r.Snapshot)), append(without, sv.missed(r)...)
	}
	slices.Sort(without)
	return use(taken, slices.Compact(without))
}

// snapshots lists a volume's snapshots, after a read barrier.
func (sv *Service) snapshots(ctx context.Context, v ids.Volume) (all []meta.Snapshot, err error) {
	if err := sv.cfg.Replicas.Sync(ctx, v); err != nil {
		return nil, err
	}
	err = sv.cfg.Replicas.Read(ctx, v, func(now meta.View) (err error) { all, err = now.Snapshots(); return err })
	return all, err
}

func (sv *Service) checkNewSnapshot(ctx context.Context, v state.Volume, name string) error {
	var all []meta.Snapshot
	err := sv.cfg.Replicas.Read(ctx, v.ID, func(now meta.View) (err error) { all, err = now.Snapshots(); return err })
	switch {
	case slices.ContainsFunc(all, func(s meta.Snapshot) bool { return s.Name == name }):
		return errs.E(errs.Exists, "", "", "the volume already has a snapshot %s", name)
	case len(all) >= meta.MaxSnapshots:
		return errs.E(errs.TooLarge, "", "", "the volume already has %d snapshots", len(all)).WithRemedy("unum volume snapshot --delete %s SNAPSHOT", v.Name)
	}
	return err
}

// dropLimit is the time that dropAll gets for each volume, in addition to keepLimit.
const dropLimit = 20 * time.Millisecond

// dropAll deletes the snapshots with this name and time, even if ctx has ended.
func (sv *Service) dropAll(ctx context.Context, volumes []state.Volume, name string, timeOf func(ids.Volume) int64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), keepLimit+time.Duration(len(volumes))*dropLimit)
	defer cancel()
	_ = eachVolume(volumes, func(_ int, v state.Volume) error { // each logs its own failure
		ctx, cancel := context.WithTimeout(ctx, keepLimit)
		defer cancel()
		all, err := sv.snapshots(ctx, v.ID)
		if slices.ContainsFunc(all, func(s meta.Snapshot) bool { return s.Name == name && s.Time == timeOf(v.ID) }) {
			_, err = sv.DeleteSnapshot(ctx, &api.DeleteSnapshotRequest{Volume: v.Name, Name: name})
		}
		if err != nil {
			sv.cfg.Log.Warn("a failed backup may have left a snapshot", "volume", v.Name, "snapshot", name, "err", err)
		}
		return nil
	})
}

// RestoreSettings gives a volume the settings that it had in another cluster, and says what does not fit this one.
func (sv *Service) RestoreSettings(ctx context.Context, set catalog.VolumeSettings) (note string, _ error) {
	nodes := sv.cfg.Layout.storageNodes(0)
	if why := placement.Shortfall(set.EC, nodes); why != "" {
		note = "it keeps copies instead of stripes, because " + why
		if set.Copies != 0 || set.EC.M >= catalog.DefaultCopies { // it must tolerate as many failures
			set.Copies = min(max(set.Copies, set.EC.M+1), catalog.MaxCopies)
		}
		set.EC = erasure.Layout{}
	} else if set.Copies > len(nodes) {
		note = fmt.Sprintf("it has only %d of its %d copies until more storage nodes join", len(nodes), set.Copies)
	}
	return note, sv.Update(ctx, set.ID, func(s *catalog.VolumeSettings) { *s = set })
}
