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

// cut returns a pinned cut that has everything that was acknowledged, and the number of commits before it. The caller
// closes it.
func (m *Manager) cut(ctx context.Context, q query) (mo *moment, commits uint64, err error) {
	q.pin = true
	err = m.outrun(ctx, optimisticCuts, func() (err error) { mo, commits, err = m.tryCut(ctx, q); return err })
	return mo, commits, err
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
func (m *Manager) tryCut(ctx context.Context, q query) (_ *moment, commits uint64, _ error) {
	before, err := m.summary(ctx, 0)
	if err != nil {
		return nil, 0, err
	}
	mo, err := m.moment(ctx, q)
	if err != nil {
		return nil, 0, err
	}
	applying, err := m.applying(ctx, mo)
	if err == nil && len(applying) == 0 {
		var after *summary
		if after, err = m.summary(ctx, 0); err == nil && after.Commits == before.Commits {
			return mo, after.Commits, nil
		}
	}
	mo.Close()
	return nil, 0, cmp.Or[error](err, each(applying, func(x meta.TxShare) error { return m.awaitApplied(ctx, x) }), errOvertaken)
}

func withoutRoot(volumes []ids.Volume) []ids.Volume {
	return slices.DeleteFunc(slices.Clone(volumes), func(v ids.Volume) bool { return v == 0 })
}

// applying lists the transactions that are committed, and not completely applied in a moment.
func (m *Manager) applying(ctx context.Context, mo *moment) (shares []meta.TxShare, _ error) {
	var unapplied []meta.TxShare
	for v, s := range mo.states {
		for _, p := range s.Prepared {
			if x := (meta.TxShare{Volume: v, ID: p.ID}); p.Applied > 0 {
				shares = append(shares, x)
			} else {
				unapplied = append(unapplied, x)
			}
		}
	}
	if len(shares) > 0 || len(unapplied) == 0 {
		return shares, nil
	}
	err := m.read(ctx, 0, func(root meta.View) error {
		shares = nil
		for _, x := range unapplied {
			if o, err := root.TxOutcome(x.ID); err != nil {
				return err
			} else if o == meta.TxCommitted {
				shares = append(shares, x)
			}
		}
		return nil
	})
	return shares, err
}

// awaitApplied waits for as long as a volume advances in applying a committed transaction.
func (m *Manager) awaitApplied(ctx context.Context, x meta.TxShare) error {
	var seen uint64
	return m.retry(ctx, func(ctx context.Context) error {
		s, err := m.summary(ctx, x.Volume)
		if err != nil {
			return unlessDeleted(err)
		}
		switch applied, is := s.holding(x.ID); {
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
