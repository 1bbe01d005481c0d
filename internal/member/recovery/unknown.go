package recovery

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
)

// Survivors may keep blocks for a volume whose creation only the lost nodes have recorded. A later volume would get its
// number and free those blocks, which an export from a lost node's disk needs. The recovery therefore lists such a
// volume as lost, and the administrator decides when to delete it.

// maxUnknown bounds the volumes that a recovery lists, because a put can name any number.
const maxUnknown = 1024

// unclaimedVolume stands for the volumes that a survivor cannot name because it has lost its claims. Nodes free pieces
// without claims only after every volume has answered, which this one never does.
const unclaimedVolume = "unclaimed-blocks"

const unclaimedWarning = "a survivor has lost or not yet built the record of which volumes use its blocks, and some may belong to a volume that only the lost nodes knew. " +
	"The empty volume %[1]s keeps those blocks. Once you need no export from the lost nodes' disks: sudo unum volume delete --force %[1]s"

const discardedWarning = "the limit on volumes left no room to list all that only the lost nodes knew, so the survivors will free the blocks of the others"

// Unfinished reports whether a recovery has begun and not yet removed the lost nodes. The cluster state may lack
// volumes until then.
func (rc *Recoverer) Unfinished() bool {
	member := func(p ids.Node) bool { m, known := rc.cfg.Catalog.Known()[p]; return known && m.State.Belongs() }
	lost := rc.cfg.File.Info().Lost
	return slices.ContainsFunc(lost, member) && (rc.cfg.Catalog.Refresh() != nil || slices.ContainsFunc(lost, member))
}

// Exclude runs a step of a volume's creation unless a recovery is unfinished. It interrupts the step when one begins,
// or a command that waits for a quorum would get the first free number.
func (rc *Recoverer) Exclude(ctx context.Context, step func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	rc.steps.Store(&cancel, nil)
	defer rc.steps.Delete(&cancel)
	if !rc.Unfinished() {
		if err := step(ctx); err == nil || !rc.Unfinished() {
			return err
		}
	}
	return errs.E(errs.Busy, "", "", "a recovery has not finished, and a new volume could free the blocks of one that only the lost nodes knew").
		WithRemedy("wait for the recovery, or repeat it if it was interrupted: %s", Command(rc.cfg.File.Info().Lost))
}

// lastClaimant returns the highest volume for which this node keeps blocks.
func (rc *Recoverer) lastClaimant() (last ids.Volume, err error) {
	all, err := rc.cfg.Claims().Volumes(claimdb.All)
	limit := min(rc.cfg.Catalog.Volumes().Next+maxUnknown, ids.MaxVolume+1)
	for _, v := range all {
		if v < limit {
			last = max(last, v)
		}
	}
	return last, err
}

// listUnknown adds a volume for each unassigned number up to last, and then unclaimedVolume if asked to. It returns
// what it waits for. Their voters are lost nodes, so they never get a replica, and it must run while those are members.
func (r *Plan) listUnknown(ctx context.Context, last ids.Volume, unclaimed bool) (waiting string, _ error) {
	if last == 0 && !unclaimed {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, surveyLimit)
	defer cancel()
	for {
		if err := r.refresh(ctx); err != nil {
			return "the cluster state does not answer: " + errs.Line(err), nil
		}
		next, known := r.cfg.Catalog.Volumes().Next, r.cfg.Catalog.Known()
		name := fmt.Sprint("unknown-", uint64(next))
		if next > last {
			if !unclaimed || slices.ContainsFunc(r.cfg.Catalog.AllVolumes(), r.holdsUnclaimed) {
				return "", nil
			}
			name = unclaimedVolume
		}
		i := slices.IndexFunc(r.lost, func(p ids.Node) bool { return known[p].Role == state.RoleStore && known[p].State.Belongs() })
		if i < 0 { // only witnesses are lost, or an earlier attempt has passed this step
			return "", nil
		}
		c := state.Command{Who: principal.Principal{Node: r.cfg.Self}}
		if name = r.freeName(name); known[r.lost[i]].State == state.Leaving { // it cannot become a voter
			c.UpdateMember = &state.UpdateMember{Node: r.lost[i], State: state.Active}
		} else {
			c.AddVolume = &state.AddVolume{Name: name, Dir: ids.RootInode, Entry: name, Voters: r.lost[i : i+1]}
		}
		switch _, err := r.cfg.State.Do(ctx, c); {
		case errs.Has(err, errs.NoSpace) && r.discardUnknown:
			r.discarded = true
			return "", nil
		case errs.Has(err, errs.Invalid), errs.Has(err, errs.NoSpace):
			remedy := "remove the cause, then repeat: " + Command(r.lost) + "; " + ExportHint
			if errs.Has(err, errs.NoSpace) {
				remedy = "first export those volumes from the lost nodes' disks, with unum volume export --with DIR for each stopped survivor; then " + Command(r.lost) + " --discard-unknown"
			}
			return "", errs.E(errs.ClassOf(err), "", "", "cannot add volume %s, without which the survivors would free blocks that only the lost nodes knew: %w", name, err).
				WithRemedy("%s", remedy)
		case err != nil:
			return "a volume that only the lost nodes knew cannot be listed: " + errs.Line(err), nil
		}
	}
}

// holdsUnclaimed reports whether a volume is the placeholder unclaimedVolume, and not a user's volume of that name.
func (r *Plan) holdsUnclaimed(v state.Volume) bool {
	return strings.HasPrefix(v.Name, unclaimedVolume) && v.State == state.VolumeMaking && len(v.Voters) == 1 && slices.Contains(r.lost, v.Voters[0])
}

// freeName appends a number to a name if a volume has it.
func (r *Plan) freeName(base string) string {
	for name, n := base, 2; ; name, n = fmt.Sprint(base, "-", n), n+1 {
		if _, taken := r.cfg.Catalog.VolumeNamed(name); !taken {
			return name
		}
	}
}
