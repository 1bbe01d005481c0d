package block

import (
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// claimRoom is the free space in the data directory, beyond the store's reserve, below which work that records
	// claims in bulk pauses. A failed write of the claims would stop the node.
	claimRoom = 8 << 20
	// claimAllowance is how many claims it may still add then, about 2 MB. Freeing space can depend on them.
	claimAllowance = 1 << 14
)

// claimBudget limits the growth of the claims on a full disk.
type claimBudget struct {
	added  atomic.Int64 // claims since there last was space, less those released
	paused atomic.Bool
}

// checkSpace fails with class NoSpace while inventories and comparisons must not add claims. It matters after an
// upgrade, when they add one for each stored piece.
func (lg *Ledger) checkSpace() error {
	b := &lg.budget
	if free, err := lg.cfg.Local.PrimaryFree(); err != nil || free >= claimRoom {
		b.added.Store(0)
	}
	if b.added.Load() < claimAllowance {
		if b.paused.Swap(false) {
			lg.log.Info("recording the claims on stored blocks again")
		}
		return nil
	}
	err := errs.E(errs.NoSpace, "record block claims", "", "the data directory's disk is nearly full")
	if !b.paused.Swap(true) {
		lg.log.Warn("waiting for space to record the claims on stored blocks", "err", err)
	}
	return err
}

// Paused reports whether a full data directory keeps this node from recording which volumes need its blocks.
func (lg *Ledger) Paused() bool { return lg.budget.paused.Load() && lg.checkSpace() != nil }
