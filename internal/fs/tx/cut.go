package tx

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// optimisticCuts is how often commits may overtake a reader before it stops them for a moment.
const optimisticCuts = 4

var errOvertaken = errs.E(errs.Busy, "", "", "other transactions have overtaken this one")

// cut returns a cut of some volumes that has everything that was acknowledged. The caller closes it.
func (m *Manager) cut(ctx context.Context, volumes []ids.Volume) (*pebble.Snapshot, error) {
	for attempt, try := 0, m.tryCut; ; attempt++ {
		if attempt == optimisticCuts {
			try = m.exclusiveCut
		}
		if snap, err := try(ctx, volumes); !errors.Is(err, errOvertaken) {
			return snap, err
		}
	}
}

// exclusiveCut is tryCut while an empty transaction delays other commits. The leader aborts that if it waits too long.
func (m *Manager) exclusiveCut(ctx context.Context, volumes []ids.Volume) (*pebble.Snapshot, error) {
	empty, err := m.newTx(ctx, 0)
	if err != nil {
		return nil, err
	}
	defer empty.Close()
	defer empty.abort(ctx, []ids.Volume{0})
	if _, err := m.step(ctx, 0, meta.TxCommand{Step: meta.TxPrepare, ID: empty.id, Attempt: 1}); err != nil {
		return nil, err
	}
	return m.tryCut(ctx, volumes)
}

// tryCut uses the root volume's count of commits like a sequence lock. After their barriers, the other replicas have
// prepared every counted transaction. If the count stays the same, they have applied no other.
func (m *Manager) tryCut(ctx context.Context, volumes []ids.Volume) (*pebble.Snapshot, error) {
	commits := func() (uint64, error) {
		if err := m.barrier(ctx, 0); err != nil {
			return 0, err
		}
		c, err := m.local(0).TxCounts()
		return c.Commits, err
	}
	others := withoutRoot(volumes)
	before, err := commits()
	if err == nil {
		err = each(others, func(v ids.Volume) error { return m.barrier(ctx, v) })
	}
	if err != nil {
		return nil, err
	}
	snap, err := m.awaitApplied(ctx, volumes)
	if err != nil || len(others) == 0 {
		return snap, err
	}
	if after, err := commits(); err != nil || after != before {
		return nil, errors.Join(cmp.Or[error](err, errOvertaken), snap.Close())
	}
	return snap, nil
}

func withoutRoot(volumes []ids.Volume) []ids.Volume {
	return slices.DeleteFunc(slices.Clone(volumes), func(v ids.Volume) bool { return v == 0 })
}

// awaitApplied returns a moment at which no volume has a transaction that is committed but not completely applied.
func (m *Manager) awaitApplied(ctx context.Context, volumes []ids.Volume) (snap *pebble.Snapshot, err error) {
	seen := map[ids.Volume]uint64{}
	err = m.retry(ctx, func(ctx context.Context) error {
		snap = m.cfg.Host.State().NewSnapshot()
		for _, v := range volumes {
			c, err := view(snap, v).TxCounts()
			applying := false
			if c.Prepared != nil {
				applying, err = committedIn(snap, *c.Prepared, 0, v)
			}
			if err == nil && !applying {
				continue
			}
			wait := errs.Busy.Err()
			if steps := c.Commits<<32 + c.Applied; steps != seen[v] {
				seen[v] = steps
			} else {
				wait = errs.E(errs.Timeout, "", "", "another commit in volume %d is making no progress", v).WithRemedy("unum status")
			}
			return cmp.Or(err, snap.Close(), m.barrier(ctx, v), wait) // the barrier notices a lost quorum
		}
		return nil
	})
	return snap, err
}

// committedIn reports whether any of the volumes remembers that a transaction has committed.
func committedIn(r pebble.Reader, id meta.TxID, volumes ...ids.Volume) (bool, error) {
	for _, v := range volumes {
		if o, err := view(r, v).TxOutcome(id); err != nil || o == meta.TxCommitted {
			return err == nil, err
		}
	}
	return false, nil
}
