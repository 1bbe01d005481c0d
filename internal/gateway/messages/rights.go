package messages

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/messages/msglog"
)

// rightsName is the private attribute that lists the IDs of a log's valid rights, 8 bytes each. A right must be in both
// the log and the attribute. No program can write the attribute, so an old content does not bring a right back.
const rightsName = meta.PrivatePrefix + "rights"

// loadRights reads the attribute, and drops the rights that it lacks from the state.
func (f *logFile) loadRights(ctx context.Context) error {
	b, err := f.direct.GetXattr(ctx, f.ino, rightsName)
	if err != nil && !errs.Has(err, errs.NoData) {
		return unavailable(err)
	}
	for f.listed = map[uint64]bool{}; len(b) >= 8; b = b[8:] {
		f.listed[binary.BigEndian.Uint64(b)] = true
	}
	maps.DeleteFunc(f.state.Rights, func(id uint64, _ msglog.Right) bool { return !f.listed[id] })
	return nil
}

// listGranted adds the state's new rights to the attribute. It precedes their records, and unlistRevoked follows the
// records, so an interrupted batch invalidates no right that the log has.
func (f *logFile) listGranted(ctx context.Context) error {
	had := len(f.listed)
	for id := range f.state.Rights {
		f.listed[id] = true
	}
	if len(f.listed) == had {
		return nil
	}
	return f.writeRights(ctx)
}

// unlistRevoked removes the rights that the state lacks from the attribute.
func (f *logFile) unlistRevoked(ctx context.Context) error {
	if len(f.listed) == len(f.state.Rights) {
		return nil
	}
	maps.DeleteFunc(f.listed, func(id uint64, _ bool) bool { _, valid := f.state.Rights[id]; return !valid })
	return f.writeRights(ctx)
}

func (f *logFile) writeRights(ctx context.Context) error {
	var b []byte
	for _, id := range slices.Sorted(maps.Keys(f.listed)) {
		b = binary.BigEndian.AppendUint64(b, id)
	}
	return f.direct.SetXattr(ctx, f.ino, rightsName, b, false)
}

// repairRights finishes a batch that was interrupted before unlistRevoked. It also follows a restore.
func (f *logFile) repairRights(ctx context.Context) error {
	if len(f.listed) == len(f.state.Rights) {
		return nil
	}
	err := f.change(ctx, func(*inproc.File) error { return f.unlistRevoked(ctx) })
	f.stale = f.stale || err != nil
	return err
}
