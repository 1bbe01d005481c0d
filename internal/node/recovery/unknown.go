package recovery

import (
	"context"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Survivors may keep blocks for a volume whose creation only the lost nodes have recorded. A later volume would get its
// number and free those blocks, which an export from a lost node's disk needs. The recovery therefore lists such a
// volume as lost, and the administrator decides when to delete it.

// maxUnknown bounds the volumes that a recovery lists, because a put can name any number.
const maxUnknown = 1024

// lastClaimant returns the highest volume for which this node keeps blocks.
func (rc *Recoverer) lastClaimant() (last ids.Volume, err error) {
	all, err := rc.cfg.Claimants()
	limit := min(rc.cfg.Catalog.Volumes().Next+maxUnknown, ids.MaxVolume+1)
	for _, v := range all {
		if v < limit {
			last = max(last, v)
		}
	}
	return last, err
}

// listUnknown adds a volume for each unassigned number up to last, and returns what it waits for. Their voters are lost
// nodes, so they never get a replica, and it must run while those are members.
func (r *Plan) listUnknown(ctx context.Context, last ids.Volume) (waiting string) {
	if last == 0 {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, surveyLimit)
	defer cancel()
	for {
		err := r.cfg.State.Sync(ctx)
		if err == nil {
			err = r.cfg.Catalog.Refresh()
		}
		if err != nil {
			return "the cluster state does not answer: " + errs.Line(err)
		}
		next, known := r.cfg.Catalog.Volumes().Next, r.cfg.Catalog.Known()
		i := slices.IndexFunc(r.lost, func(p ids.Node) bool {
			return known[p].Role == state.RoleStore && known[p].State.Belongs() && known[p].State != state.Leaving
		})
		if next > last {
			return ""
		}
		if err = errs.E(errs.Invalid, "", "", "no lost storage node is a member"); i >= 0 {
			name := fmt.Sprint("unknown-", uint64(next))
			_, err = r.cfg.State.Do(ctx, state.Command{Who: principal.Principal{Node: r.cfg.Self},
				AddVolume: &state.AddVolume{Name: name, Dir: ids.RootInode, Entry: name, Voters: r.lost[i : i+1]}})
		}
		switch errs.ClassOf(err) {
		case errs.Invalid, errs.Exists, errs.NoSpace: // the recovery matters more
			r.cfg.Log.Warn("cannot list a volume that only the lost nodes knew; creating a volume will free its blocks", "volume", uint64(next), "err", err)
			return ""
		}
		if err != nil {
			return "a volume that only the lost nodes knew cannot be listed: " + errs.Line(err)
		}
	}
}
