package finalize

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
)

// askAgain is the pause between two questions to the nodes for which a conversion waits.
const askAgain = time.Second

const remedyConversion = "run sudo unum upgrade convert on each of those nodes, and start it; remove one that is lost with sudo unum remove"

// Supported returns a channel that is closed once the cluster has a version on which this release's file system and jobs
// run. A new cluster or node reaches that within a moment, and a converted cluster when all its server nodes have started.
func (f *Finalizer) Supported() <-chan struct{} { return f.supported }

// RunConversion closes Supported on a server node, and then waits for ctx to end. It fails if a node still runs on data
// that was not converted, because the cluster's other nodes would then rely on this one to serve files.
func (f *Finalizer) RunConversion(ctx context.Context) error {
	for {
		changed := f.cfg.Catalog.Changed()
		if f.cfg.Catalog.Version() >= clusterversion.Oldest {
			break
		}
		if err := f.checkOthersConverted(ctx); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-time.After(askAgain):
		case <-ctx.Done():
			return nil
		}
	}
	close(f.supported)
	<-ctx.Done()
	return nil
}

// checkOthersConverted asks the nodes for which a conversion waits, and keeps their answers for CheckSupported.
func (f *Finalizer) checkOthersConverted(ctx context.Context) error {
	// After an interrupted finalization, the other nodes convert their data by themselves.
	intended, _, err := catalog.ReadIntent(f.cfg.State.View())
	for id, a := range f.ask(ctx, f.undeclared()) {
		if err == nil && intended < clusterversion.Oldest && a.given && a.oldest < clusterversion.Oldest {
			return errs.E(errs.NotSupported, "", "", "%s still runs on data that is %w", f.cfg.Catalog.Name(id), clusterversion.ErrTooOld).
				WithRemedy("%s", clusterversion.RemedyTooOld)
		}
		f.answers.put(id, a)
	}
	return nil
}

// CheckSupported returns an error, of class NotSupported, while the cluster's version is too old for this release. A
// command would take class Unavailable for a restart of the daemon, and wait without saying why.
func (f *Finalizer) CheckSupported() error {
	if text, remedy := f.describeUnsupported(); text != "" {
		return errs.E(errs.NotSupported, "", "", "%s", text).WithRemedy("%s", remedy)
	}
	return nil
}

// describeUnsupported returns empty texts unless the cluster's version is known to be too old.
func (f *Finalizer) describeUnsupported() (text, remedy string) {
	if f.cfg.Catalog.Version() >= clusterversion.Oldest {
		return "", ""
	}
	if f.cfg.Role == state.RoleClient && f.cfg.Informed() {
		return "the cluster is older than a finalized " + clusterversion.Oldest.String() + ", which this release needs",
			"wait if the cluster is being converted; otherwise install release " + clusterversion.Oldest.String() + " on this machine until the cluster has been upgraded"
	}
	if _, known := f.cfg.Catalog.Known()[f.cfg.Self]; !known { // this node has just joined, and replays the cluster's early history
		return "", ""
	}
	if blockers := f.statusFrom(f.answers.recent()).Blockers; f.cfg.Role == state.RoleStore && len(blockers) > 0 {
		return "the conversion of the cluster is unfinished: " + describe(blockers), remedyConversion
	}
	return "", ""
}
