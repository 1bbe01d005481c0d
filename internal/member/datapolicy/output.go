package datapolicy

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// CheckOutput treats a job's output like the files of its working directory. It calls volume, which finds that directory's
// volume, only if some volume is closed to the caller.
func (g Guard) CheckOutput(ctx context.Context, volume func() (ids.Volume, error)) error {
	if !slices.ContainsFunc(g.Catalog.AllVolumes(), func(v state.Volume) bool { return v.Settings != nil && g.CheckCaller(ctx, v.ID) != nil }) {
		return nil
	}
	v, err := volume()
	if err != nil {
		return err
	}
	return g.CheckCaller(ctx, v)
}
