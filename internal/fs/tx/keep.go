package tx

import (
	"context"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// keptQuotas is how many times a volume's quota other transactions may keep in it before Keep refuses.
	keptQuotas = 3
	// keptRounds is how many times less often leaders ask about an aborted transaction than about an open one.
	keptRounds = 5
)

// Keep makes the stored blocks outlast an abort, for as long as Config.Needs says. Class NoSpace: a volume keeps too
// much already; the transaction can continue.
func (t *Tx) Keep(ctx context.Context) error {
	t.mu.Lock()
	volumes := slices.Collect(maps.Keys(t.stored))
	t.mu.Unlock()
	return t.do(ctx, func(ctx context.Context) error {
		return each(volumes, func(v ids.Volume) error {
			if err := t.mayKeep(ctx, v); err != nil {
				return err
			}
			_, err := t.m.step(ctx, v, meta.TxCommand{Step: meta.TxKeep, ID: t.id, Time: clock.Wall().UnixNano()})
			return deletedIsConflict(v, err)
		})
	})
}

// mayKeep stops aborted transactions from storing without limit in a volume that has a quota.
func (t *Tx) mayKeep(ctx context.Context, v ids.Volume) error {
	quota := t.m.cfg.Quota(v).Volume.Bytes
	if quota == 0 {
		return nil
	}
	return t.m.read(ctx, v, func(now meta.View) error { return t.checkKept(now, v, quota) })
}

func (t *Tx) checkKept(now meta.View, v ids.Volume, quota uint64) error {
	all, err := now.Transactions()
	var kept uint64
	for _, id := range all {
		switch rec, err := now.TxRecord(id); {
		case err != nil:
			return err
		case rec.Kept != 0 && id == t.id:
			return nil
		case rec.Kept != 0:
			kept += rec.Unused
		}
	}
	if kept/keptQuotas > quota {
		return errs.E(errs.NoSpace, "", "", "other transactions keep more than %d times the quota of volume %d", keptQuotas, v)
	}
	return err
}

// watchKept frees an aborted transaction's blocks in one volume when its coordinator no longer needs them, or has left
// the cluster. They may be the only copy of the files, so silence is not enough.
func (m *Manager) watchKept(ctx context.Context, v ids.Volume, id meta.TxID) {
	for ; ctx.Err() == nil && slices.Contains(m.unfinished(v), id); clock.Sleep(ctx, keptRounds*m.timing.every) {
		if a, err := m.ask(ctx, id); err == nil && a.Needed || err != nil && !m.cfg.Removed(id.Node) {
			continue
		}
		if _, err := m.step(ctx, v, meta.TxCommand{Step: meta.TxForget, ID: id}); err != nil {
			m.cfg.Log.Debug("cannot free a transaction's blocks yet", "id", id.String(), "volume", uint64(v), "err", err)
		}
	}
}
