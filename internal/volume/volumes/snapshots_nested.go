package volumes

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
)

// A snapshot holds one volume. To cover the whole tree that a user sees there, each volume inside gets a snapshot of
// its own, with the same name. No record joins them: their times do, as nestedTime defines.

// nestedTime returns the time of the snapshot of inner that goes with one of outer. It differs by some nanoseconds,
// because a received copy of the outer snapshot has the same name and time.
func nestedTime(taken time.Time, outer, inner ids.Volume) time.Time {
	return taken.Add(time.Duration(inner) - time.Duration(outer))
}

// inside returns the volumes at any depth inside one. It omits lost volumes, and mirrors, whose source has the snapshots.
func (sv *Service) inside(ctx context.Context, outer ids.Volume) (found []state.Volume, _ error) {
	all, _, err := sv.currentPage(ctx, nil)
	children := map[ids.Volume][]state.Volume{}
	for _, v := range all {
		if v.ID != 0 && v.State == state.VolumeMounted && !catalog.Lost(&v, sv.cfg.Catalog.Known()) {
			children[v.Dir.Volume()] = append(children[v.Dir.Volume()], v) // a mount entry moves only within its volume
		}
	}
	for next := children[outer]; len(next) > 0; next = append(next[1:], children[next[0].ID]...) {
		if sv.cfg.Catalog.Settings(next[0].ID).Mirror.Site == "" {
			found = append(found, next[0])
		}
	}
	return found, err
}

// snapshotNested takes the snapshots that go with the one in resp. One volume's failure does not stop the others.
func (sv *Service) snapshotNested(ctx context.Context, outer ids.Volume, unique bool, resp *api.SnapshotResponse) error {
	all, err := sv.inside(ctx, outer)
	if err != nil {
		return err
	}
	without := make([][]uint64, len(all))
	err = eachVolume(all, func(i int, v state.Volume) error {
		taken := nestedTime(resp.Snapshot.Taken.AsTime(), outer, v.ID)
		r, err := sv.takeSnapshot(ctx, v, resp.Snapshot.Name, taken, unique)
		if without[i] = sv.missed(r); sv.cfg.Catalog.Deleted(v.ID) {
			return nil
		}
		return errs.Wrap(err, "snapshot "+resp.Snapshot.Name+" was taken, but not of the nested volume", v.Name)
	})
	resp.Without = slices.Compact(slices.Sorted(slices.Values(slices.Concat(append(without, resp.Without)...))))
	return err
}

// deleteNested deletes the snapshots that go with one of outer, if that exists.
func (sv *Service) deleteNested(ctx context.Context, outer state.Volume, name string) error {
	all, err := sv.inside(ctx, outer.ID)
	if err != nil || len(all) == 0 {
		return err
	}
	list := func(v state.Volume) ([]*api.Snapshot, error) {
		ctx, cancel := context.WithTimeout(ctx, finishLimit)
		defer cancel()
		if err := sv.cfg.Replicas.Sync(ctx, v.ID); err != nil {
			return nil, err
		}
		return sv.showSnapshots(ctx, v, "")
	}
	own, err := list(outer)
	i := slices.IndexFunc(own, func(s *api.Snapshot) bool { return s.Name == name })
	if i < 0 {
		return err
	}
	return eachVolume(all, func(_ int, v state.Volume) error {
		theirs, err := list(v)
		for _, s := range theirs {
			if strings.HasPrefix(s.Name, name) && s.Taken.AsTime().Equal(nestedTime(own[i].Taken.AsTime(), outer.ID, v.ID)) {
				err = sv.dropSnapshot(ctx, v, s.Name)
			}
		}
		if errs.Has(err, errs.NotFound) || sv.cfg.Catalog.Deleted(v.ID) {
			return nil
		}
		return errs.Wrap(err, "nested volume", v.Name)
	})
}
