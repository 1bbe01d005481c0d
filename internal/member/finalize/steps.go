package finalize

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
)

// stepAgain is the pause after a step that failed or has to wait for a witness.
const stepAgain = time.Second

// Run takes the steps of a server node or witness as they become due, until ctx ends.
func (f *Finalizer) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := f.cfg.Catalog.Changed()
		if err := errors.Join(f.convertDirectory(), f.declareVersion(ctx)); err != nil {
			f.cfg.Log.Debug("cannot raise the cluster version yet", "err", err)
			clock.Sleep(ctx, stepAgain)
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// convertDirectory makes the data directory refuse the releases that lack the target version.
func (f *Finalizer) convertDirectory() error {
	target := f.cfg.Catalog.TargetVersion()
	if target <= f.cfg.File.Info().ClusterVersion() || target > clusterversion.Newest {
		return nil
	}
	if err := f.cfg.File.Update(func(d *datadir.Info) { d.Version = datadir.FormatFor(target) }); err != nil {
		f.warnOnce.Do(func() {
			f.cfg.Log.Warn("cannot convert the data directory for the new cluster version; retrying", "err", err)
		})
		return err
	}
	f.cfg.Log.Info("the data directory is finalized; earlier releases no longer open it", "version", target.String())
	return nil
}

// declareVersion declares, on a server node, the highest version that is safe.
func (f *Finalizer) declareVersion(ctx context.Context) error {
	self, known := f.cfg.Catalog.Known()[f.cfg.Self]
	declared, want := clusterversion.Version(self.Rules), f.cfg.File.Info().ClusterVersion()
	if f.cfg.Role != state.RoleStore || !known || declared >= want {
		return nil
	}
	if err := f.checkWitnesses(ctx, want); err != nil {
		return err
	}
	_, err := f.cfg.State.Do(ctx, state.Command{UpdateMember: &state.UpdateMember{Node: f.cfg.Self, Rules: uint8(want)}})
	return err
}

// checkWitnesses returns nil if no witness can run a release that lacks the version any more.
func (f *Finalizer) checkWitnesses(ctx context.Context, want clusterversion.Version) error {
	limited, cancel := context.WithTimeout(ctx, f.cfg.State.Timeout)
	defer cancel()
	if err := f.cfg.Catalog.Sync(limited); err != nil || f.cfg.Catalog.Version() >= want {
		return err
	}
	witnesses := slices.DeleteFunc(f.cfg.Catalog.Members(), func(m state.Member) bool { return m.Role != state.RoleWitness })
	for id, a := range f.ask(ctx, witnesses) {
		if a.oldest < want {
			return errs.E(errs.Unavailable, "", "", "the witness %v has not converted its data directory", id)
		}
	}
	return nil
}
