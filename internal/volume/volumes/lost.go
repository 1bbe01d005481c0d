package volumes

import (
	"context"
	"log/slog"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/store/block"
)

// LostChangesConfig holds the dependencies of LostChanges.
type LostChangesConfig struct {
	Log    *slog.Logger
	Ledger *block.Ledger
	Lost   *lostfound.Store
	Bases  func(func(ids.BlockName) bool) error // yields the blocks that pending changes refer to
}

// LostChanges stores the changes of lost sessions, and pins the blocks that they refer to.
type LostChanges struct {
	cfg LostChangesConfig
}

// NewLostChanges creates the LostChanges.
func NewLostChanges(cfg LostChangesConfig) *LostChanges { return &LostChanges{cfg: cfg} }

// pin makes this node keep the blocks that lost changes refer to.
func (lc *LostChanges) pin() {
	names, err := lc.cfg.Lost.Blocks()
	if lc.cfg.Ledger.Keep(names); err != nil {
		lc.cfg.Log.Warn("cannot read lost changes", "err", err)
	}
}

// Run pins the blocks of earlier lost changes, and runs the store.
func (lc *LostChanges) Run(ctx context.Context) error {
	lc.pin()
	return lc.cfg.Lost.Run(ctx)
}

// Keep implements client.Config.SetAside.
func (lc *LostChanges) Keep(r lostfound.Rest, files []lostfound.File) {
	lc.cfg.Lost.Keep(r, files)
	lc.pin()
}

// Put implements rollback.Config.SetAside.
func (lc *LostChanges) Put(r lostfound.Rest, files []lostfound.File) ([]uint64, error) {
	rests, err := lc.cfg.Lost.Put(r, files)
	lc.pin()
	return rests, err
}

// Pinned yields the blocks that pending or lost changes on this node refer to.
func (lc *LostChanges) Pinned(yield func(ids.BlockName) bool) error {
	if err := lc.cfg.Bases(yield); err != nil { // first: what is lost from here on is in the other
		return err
	}
	names, err := lc.cfg.Lost.Blocks()
	for _, b := range names {
		if !yield(b) {
			break
		}
	}
	return err
}
