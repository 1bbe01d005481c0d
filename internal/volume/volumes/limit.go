package volumes

import (
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// defaultLimit is how many volumes a cluster can have besides the root volume. A node that has just created them all
	// stays within the sizing guide's memory.
	defaultLimit = 5000
	// limitSetting replaces it, up to state.MaxVolumes, so that a backup with more volumes can be restored.
	limitSetting = "settings/max-volumes"
	// layoutsPart is the part of that limit that need not use the default copies. Each of them rewrites the placement table.
	layoutsPart = 5
	// maxLayouts bounds that part, because the table lists them all in one value.
	maxLayouts = 10_000
)

// volumeLimit returns the cluster's limit. An invalid setting means the default.
func volumeLimit(view state.View) (uint64, error) {
	k, err := view.Get(limitSetting)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return 0, err
	}
	if n, err := strconv.ParseUint(strings.TrimSpace(string(k.Value)), 10, 64); err == nil {
		return n, nil
	}
	return defaultLimit, nil
}

// checkVolumeCount refuses one more volume at the limit. Concurrent creations can each take the last place.
func checkVolumeCount(view state.View) error {
	limit, err := volumeLimit(view)
	if err != nil {
		return err
	}
	info, err := view.Info()
	if err != nil || info.Volumes.Count < limit || limit >= state.MaxVolumes { // the state machine enforces that one
		return err
	}
	return errs.E(errs.NoSpace, "", "", "the cluster has %d volumes, and the limit is %d", info.Volumes.Count, limit).
		WithRemedy("delete a volume; or, if each node can spare 70 MiB for every thousand more: unum record put %s N", limitSetting)
}

// checkLayoutCount is checkVolumeCount for the volumes with a layout of their own, of which there are n.
func checkLayoutCount(view state.View, n int) error {
	limit, err := volumeLimit(view)
	if limit = min(limit/layoutsPart, maxLayouts); err != nil || uint64(n) < limit {
		return err
	}
	return errs.E(errs.NoSpace, "", "", "%d volumes have their own number of copies or erasure coding, and the limit is %d", n, limit).
		WithRemedy("change the default with unum record put settings/copies N, and reset those volumes with --copies 0; or raise %s, of which this limit is a fifth, up to %d", limitSetting, maxLayouts)
}
