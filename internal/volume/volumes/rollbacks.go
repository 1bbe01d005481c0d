package volumes

import (
	"bytes"
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// rollbackXattr is an attribute of a volume's root that changes with each rollback. A rollback rewrites files as any
// program does, so a mirror could not otherwise tell it from new work.
const rollbackXattr = meta.PrivatePrefix + "rollback"

// recordRollback precedes a rollback that starts from a snapshot. A failure must not prevent the rollback, which may be
// the way to free space.
func (sv *Service) recordRollback(ctx context.Context, v ids.Volume, from meta.Snapshot) {
	if err := sv.cfg.Files.SetXattr(ctx, vfs.Request{}, v.Root(), rollbackXattr, []byte(from.Name), 0); err != nil {
		sv.cfg.Log.Warn("cannot record a rollback, so the volume's mirrors will not notice it", "volume", uint64(v), "err", err)
	}
}

// RolledBack reports whether a rollback of a volume has begun between two of its snapshots.
func RolledBack(now meta.View, v ids.Volume, earlier, later meta.Snapshot) (bool, error) {
	var values [2][]byte
	for i, s := range []meta.Snapshot{earlier, later} {
		value, err := now.At(s).GetXattr(v.Root(), rollbackXattr)
		if err != nil && !errs.Has(err, errs.NoData) {
			return false, err
		}
		values[i] = value
	}
	return !bytes.Equal(values[0], values[1]), nil
}
