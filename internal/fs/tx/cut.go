package tx

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// optimisticCuts is how often commits may overtake a reader before it stops them for a moment.
const optimisticCuts = 8

var errOvertaken = errs.E(errs.Busy, "", "", "other transactions have overtaken this one")

// cut returns a cut of some volumes that has everything that was acknowledged. The caller closes it.
func (m *Manager) cut(ctx context.Context, volumes []ids.Volume) (mo *moment, err error) {
	err = m.outrun(ctx, optimisticCuts, func() (err error) { mo, err = m.tryCut(ctx, volumes); return err })
	return mo, err
}

// outrun repeats a read that commits have overtaken. After some attempts, an empty transaction delays further commits.
func (m *Manager) outrun(ctx context.Context, optimistic int, read func() error) error {
	for attempt := 1; ; attempt++ {
		if err := read(); !errors.Is(err, errOvertaken) {
			return err
		}
		if attempt != optimistic {
			continue
		}
		empty, err := m.newTx(ctx, 0)
		if err != nil {
			return err
		}
		defer empty.Close()
		release, err := empty.prepareAlone(ctx)
		defer release()
		if err != nil {
			return err
		}
	}
}

// prepareAlone waits until no other transaction is prepared in the root volume, and keeps all out until release, which
// the caller also calls after a failure.
func (t *Tx) prepareAlone(ctx context.Context) (release func(), _ error) {
	_, err := t.m.step(ctx, 0, meta.TxCommand{Step: meta.TxPrepare, ID: t.id, Attempt: 1, Excludes: meta.TxExcludesAll})
	held, cancel := context.WithCancel(ctx)
	go func() {
		for clock.Sleep(held, t.m.timing.every/2) { // the leader aborts a transaction that does not advance
			t.steps.Add(1)
		}
	}()
	return func() { cancel(); t.abort(ctx, []ids.Volume{0}) }, err
}

// tryCut uses the root volume's count of commits like a sequence lock. After their barriers, the other replicas have
// prepared every counted transaction. If the count stays the same, they have applied no other.
func (m *Manager) tryCut(ctx context.Context, volumes []ids.Volume) (*moment, error) {
	commits := func() (uint64, error) {
		if err := m.rootBarrier(ctx); err != nil {
			return 0, err
		}
		c, err := m.local(0).TxCounts()
		return c.Commits, err
	}
	before, err := commits()
	if err != nil {
		return nil, err
	}
	mo, err := m.pin(ctx, volumes...)
	if err != nil {
		return nil, err
	}
	applying, err := m.applying(mo)
	if err == nil && len(applying) == 0 {
		var after uint64
		if after, err = commits(); err == nil && after == before {
			return mo, nil
		}
	}
	mo.Close()
	return nil, cmp.Or[error](err, each(applying, func(x meta.TxShare) error { return m.awaitApplied(ctx, x) }), errOvertaken)
}

func withoutRoot(volumes []ids.Volume) []ids.Volume {
	return slices.DeleteFunc(slices.Clone(volumes), func(v ids.Volume) bool { return v == 0 })
}

// applying lists the transactions that are committed, and not completely applied in a moment.
func (m *Manager) applying(mo *moment) (shares []meta.TxShare, _ error) {
	for _, p := range mo.report.Prepared {
		o, err := m.local(0).TxOutcome(p.Share.ID)
		if err != nil {
			return nil, err
		}
		if o == meta.TxCommitted || p.Applied > 0 {
			shares = append(shares, p.Share)
		}
	}
	return shares, nil
}

// awaitApplied waits for as long as a volume advances in applying a committed transaction.
func (m *Manager) awaitApplied(ctx context.Context, x meta.TxShare) error {
	var seen uint64
	return m.retry(ctx, func(ctx context.Context) error {
		mo, err := m.pin(ctx, x.Volume)
		if err != nil {
			return err
		}
		defer mo.Close()
		switch applied, is := mo.holding(x); {
		case !is:
			return nil
		case applied == seen:
			return errs.E(errs.Timeout, "", "", "another commit in volume %d is making no progress", x.Volume).WithRemedy("unum status")
		default:
			seen = applied
			return errs.Busy.Err()
		}
	})
}
