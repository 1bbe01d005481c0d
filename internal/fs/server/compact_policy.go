package server

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Under random overwrites, keeping the dead bytes at a twelfth of the live ones copies each byte six times, and keeping
// them at a third copies it once. While space is ample, the leader therefore goes below a third only with blocks that
// are at least half dead, which free as much as they cost.

const (
	// amplePart is the dead bytes that may stay in blocks while space is ample: 1/amplePart of the live bytes.
	amplePart = 3
	// compactLooks is how often per Config.FoldAfter a due pass checks whether files keep changing. It waits for
	// so many checks at most: more of the data dies in the meantime.
	compactLooks = 6
	// ampleLooks replaces compactLooks while space is ample and less than 1/urgentPart of the live bytes has died.
	// Scattered writes queue nearly all blocks, so a survey costs the same however little has died.
	ampleLooks = 5 * compactLooks
	urgentPart = 16
)

// tolerated returns how many bytes of totals.Excess may stay in blocks that are mostly live.
func tolerated(totals meta.BlockTotals, blocks Compactable) uint64 {
	if totals.Excess() == 0 || !blocks.Ample() {
		return 0
	}
	return totals.Excess() - (totals.Dead - min(totals.Dead, totals.Live/amplePart))
}

// compactionDue reports whether a pass is due. If only ample space keeps it from being due, it sees to a pass when that ends.
func (s *Server) compactionDue(totals meta.BlockTotals) bool {
	blocks, ok := s.cfg.Blocks.(Compactable)
	if due := totals.CompactionDue(); !due || !ok {
		return due
	}
	if totals.Dead -= tolerated(totals, blocks); totals.CompactionDue() {
		return true
	}
	if !s.awaitsShortage.Swap(true) {
		s.runner.start(func(ctx context.Context) { s.compactWhenShort(ctx, blocks) })
	}
	return false
}

// compactWhenShort wakes compaction when space becomes short, which other volumes can cause while this one is idle. It
// also ends when another node leads.
func (s *Server) compactWhenShort(ctx context.Context, blocks Compactable) {
	leads := func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.term != 0
	}
	for clock.Sleep(ctx, s.cfg.FoldAfter/compactLooks) && leads() && blocks.Ample() {
	}
	s.awaitsShortage.Store(false)
	if l, err := s.leading(); err == nil {
		l.upkeep.wake(meta.ChoreCompact)
	}
}

// awaitPass waits while a pass is due but files keep changing. It reports whether a pass is to begin now.
func (u *upkeep) awaitPass(blocks Compactable) (totals meta.BlockTotals, begin bool, err error) {
	for looks := 0; ; looks++ {
		last := totals
		if totals, err = read(u.cfg.State, meta.View.BlockTotals); errs.Has(err, errs.Busy) { // the build wakes it
			return totals, false, nil
		}
		if err != nil || !totals.CompactionDue() {
			return totals, false, err
		}
		due, patience := u.compactionDue(totals), compactLooks
		if blocks.Ample() && totals.Freed < totals.Live/urgentPart {
			patience = ampleLooks
		}
		pause := u.cfg.FoldAfter / compactLooks
		if due && tight(blocks) { // one short pause remains, because every command may wake the chore
			patience, pause = 1, min(pause, choreRetry)
		}
		if due && (totals == last || looks >= patience) {
			return totals, true, nil
		}
		// It also sleeps if nothing is due, because the dead bytes that stay make every command wake the chore.
		if !clock.Sleep(u.ctx, pause) {
			return totals, false, context.Cause(u.ctx)
		}
		if !due {
			return totals, false, nil
		}
	}
}
