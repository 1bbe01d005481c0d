package finalize

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
)

// Config holds the dependencies of a Finalizer.
type Config struct {
	Self     ids.Node
	Role     state.Role
	Log      *slog.Logger
	File     *datadir.NodeFile
	RPC      *rpc.Endpoint
	State    *stateclient.Client
	Catalog  *catalog.Catalog
	AsCaller objects.Proposer // proposes in the name of the control API's caller
	Informed func() bool      // see members.Tracker.Informed
}

// Finalizer begins a finalization, and takes this node's steps in one.
type Finalizer struct {
	cfg       Config
	answers   answers
	warnOnce  sync.Once
	supported chan struct{}
}

// New creates the Finalizer.
func New(cfg Config) *Finalizer { return &Finalizer{cfg: cfg, supported: make(chan struct{})} }

const (
	op = "finalize the upgrade"
	// finalizeLimit bounds Finalize. The nodes continue after it without the caller.
	finalizeLimit = time.Minute
)

// Finalize raises the cluster to the newest version, and waits for that. ctx is that of an administrator's call of the
// control API. It refuses with class Unavailable, and changes nothing, while a server node or witness is old or absent.
func (f *Finalizer) Finalize(ctx context.Context) error {
	if f.cfg.Role != state.RoleStore {
		return errs.E(errs.NotSupported, op, "", "this node is a %s", f.cfg.Role).WithRemedy("run the command on a server node")
	}
	limited, cancel := context.WithTimeout(ctx, finalizeLimit)
	defer cancel()
	if err := f.cfg.Catalog.Sync(limited); err != nil {
		return stateclient.NoResponse(err)
	}
	status := f.Status(limited)
	if status.Version >= clusterversion.Newest {
		return nil
	}
	if unfit := status.unfit(); len(unfit) > 0 {
		return errs.E(errs.Unavailable, op, "", "%s", describe(unfit)).WithRemedy("%s", remedyBlockers+", then run sudo unum upgrade finalize again")
	}
	if err := f.recordIntent(limited); err != nil {
		return errs.Wrap(err, op, "")
	}
	if f.awaitVersion(limited, clusterversion.Newest) {
		return nil
	}
	if status = f.Status(context.WithoutCancel(ctx)); status.Version >= clusterversion.Newest {
		return nil
	}
	return errs.E(errs.Timeout, op, "", "%s", status.progress()).WithRemedy("%s", remedyWaiting)
}

func (f *Finalizer) recordIntent(ctx context.Context) error {
	for {
		if err := f.cfg.State.Sync(ctx); err != nil {
			return err
		}
		intended, stored, err := catalog.ReadIntent(f.cfg.State.View())
		if err != nil || intended >= clusterversion.Newest {
			return err
		}
		change := state.ObjectChange{Object: stored, Delete: true} // a user's object is in the way
		if stored.Owner == 0 {
			value := wire.MustMarshal(catalog.Intent{Version: clusterversion.Newest})
			change = state.ObjectChange{Act: "finalize upgrade", Object: state.Object{Kind: state.UpgradeObject, Name: catalog.IntentName, Mod: stored.Mod, Value: value}}
		}
		if _, err := f.cfg.AsCaller(ctx, state.ObjectCommand(change)); err != nil && !objects.IsConflict(err) {
			return err
		}
	}
}

// awaitVersion reports whether the cluster has reached a version before ctx ended.
func (f *Finalizer) awaitVersion(ctx context.Context, want clusterversion.Version) bool {
	for {
		changed := f.cfg.Catalog.Changed()
		if f.cfg.Catalog.Version() >= want {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}
