package mirrors

import (
	"context"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Before a transfer replaces a state that the source cannot supply again, the mirror keeps that state in a second snapshot.
// No release expires a snapshot of such a name, so it stays until an administrator deletes it.

const (
	// replacedPrefix begins the name of a kept state that the source did not continue from.
	replacedPrefix = "replaced-"
	// beforeLossPrefix begins the name of a kept state that may have good copies of files that the source has lost.
	beforeLossPrefix = "before-loss-"
	// maxKept bounds the kept states of a mirror, because the source can cause one with each transfer.
	maxKept = 100
)

// keptName returns the name under which a transfer requires the shown state to be kept, or "". lacking is what that
// state lacks.
//
// Neither a volume's name nor its number proves that the source still has the mirror's files. Only a transfer from the
// shown state does. A source that has merely lost its snapshot looks like a restored one.
func keptName(shown string, lacking gaps, r *pullReply) string {
	_, rest, _ := strings.Cut(shown, "-")
	switch {
	case !isState(shown): // there is no copy yet, or the snapshot of a demotion, which never expires
		return ""
	case r.Transfer.Base != shown || r.RolledBack:
		return replacedPrefix + rest
	case r.Gaps.exceeds(lacking):
		return beforeLossPrefix + rest
	}
	return ""
}

// keepShown takes another snapshot of the shown state. An unfinished transfer is abandoned.
func (u *updater) keepShown(ctx context.Context, name string) error {
	if len(u.snapshots.withPrefix(replacedPrefix))+len(u.snapshots.withPrefix(beforeLossPrefix)) >= maxKept {
		return errs.E(errs.TooLarge, "", "", "the mirror must keep its present state, and already keeps %d; delete some of its snapshots %s* and %s*",
			maxKept, replacedPrefix, beforeLossPrefix)
	}
	if len(u.mirror.Progress) > 0 {
		if err := u.rollBack(ctx, u.shown()); err != nil {
			return err
		}
	}
	// With a progress, the new snapshot does not become the shown one, whose name the source may still know.
	take := &meta.TakeSnapshot{Name: name, Time: u.cfg.Clock.Wall().UnixNano()}
	if err := u.commit(ctx, take, func(m *meta.Mirror) { m.Progress = wire.MustMarshal(progress{}) }); err != nil {
		return err
	}
	u.cfg.Log.Warn("a mirror keeps a state that its source cannot supply again", "volume", u.volume.Name, "snapshot", name)
	return u.commit(ctx, nil, func(m *meta.Mirror) { m.Progress = nil })
}
