package recovery

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
)

// CheckWithout implements the checks of unum up --without. That recovery needs no confirmation, because each of
// two voters has every acknowledged entry. It runs before the replicas are opened.
func (rc *Recoverer) CheckWithout(h *multiraft.Host) error {
	lost := rc.cfg.Without
	if lost == 0 {
		return nil
	}
	refuse := func(format string, a ...any) *errs.Error {
		return errs.E(errs.Invalid, "continue alone as", rc.cfg.Self.String(), format, a...)
	}
	switch {
	case rc.cfg.Role == state.RoleWitness:
		return refuse("a witness has no copy of the cluster state")
	case lost == rc.cfg.Self:
		return refuse("%v is this node", lost)
	case !rc.cfg.File.Fenced(lost) && rc.cfg.Dir.Refused():
		return refuse("this machine is a clone or an old copy of the node, and may lack acknowledged writes").
			WithRemedy("start the original or %v if you can. To accept the loss: sudo unum up -d, then %s", lost, Command([]ids.Node{lost}))
	}
	view := state.NewView(h.State(), multiraft.NewSpace(ids.RecordGroup))
	members, err := view.Members()
	if err != nil {
		return err
	}
	volumes, err := view.Volumes()
	if err != nil {
		return err
	}
	rc.cfg.Catalog.Preload(members)
	known := rc.cfg.Catalog.Known()
	if rc.cfg.File.Fenced(lost) && known[lost].State == state.Removed { // an earlier start has decided
		return nil
	}
	if err := rc.confirmLost(context.Background(), []ids.Node{lost}, false); err != nil {
		return errs.Wrap(err, "continue alone as", rc.cfg.Self.String())
	}
	votes, groups := false, h.Groups()
	for _, v := range catalog.WithRoot(volumes) {
		if _, has := slices.BinarySearch(groups, v.ID.Group()); !has && v.Mount != 0 {
			return refuse("this node has no replica of volume %s", v.Name).
				WithRemedy("start %v if you can. To accept the loss: sudo unum up -d, then %s", lost, Command([]ids.Node{lost}))
		}
	}
	for _, g := range groups {
		voters, outgoing, err := h.LastVoters(g)
		if err != nil {
			return err
		}
		all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(voters, outgoing))))
		if !slices.Contains(voters, rc.cfg.Self) || len(outgoing) > 0 && !slices.Contains(outgoing, rc.cfg.Self) ||
			slices.ContainsFunc(all, func(p ids.Node) bool { return p != rc.cfg.Self && p != lost }) {
			return refuse("the voters of group %d are %v, not just %v and %v", g, all, rc.cfg.Self, lost).
				WithRemedy("if the majority is lost permanently: sudo unum recover NODE..., naming all lost nodes; otherwise sudo unum up -d, then sudo unum remove %v", lost)
		}
		votes = votes || slices.Contains(all, lost)
	}
	if !votes && known[lost].ID == 0 { // a future member may get this ID
		return nil
	}
	rc.checked = !rc.cfg.File.Fenced(lost)
	return nil
}

// FenceWithout fences the node that CheckWithout has accepted, unless file content would be lost with it. has reports
// whether this node has a whole copy of a block.
func (rc *Recoverer) FenceWithout(has func(ids.BlockName) bool) error {
	if !rc.checked {
		return nil
	}
	lost := []ids.Node{rc.cfg.Without}
	refuse := func(format string, a ...any) error {
		return errs.E(errs.Invalid, "continue alone as", rc.cfg.Self.String(), format, a...).
			WithRemedy("start %v if you can. To accept the loss: sudo unum up -d, then %s; %s", lost[0], Command(lost), ExportHint)
	}
	if err := rc.cfg.Catalog.Refresh(); err != nil {
		return err
	}
	if volumes := rc.cfg.Catalog.Endangered(func(p ids.Node) bool { return p == rc.cfg.Self }); volumes != "" {
		return refuse("file content of %s would be lost with %v", volumes, lost[0])
	}
	missing := 0 // the settings do not show an unfinished repair or change of layout
	if err := rc.cfg.Replicas.WalkBlocks(func(_ ids.Volume, b ids.BlockName) bool {
		if !has(b) {
			missing++
		}
		return true
	}); err != nil {
		return err
	}
	if missing > 0 {
		return refuse("this node has no copy of some file content, which would be lost with %v (blocks: %d)", lost[0], missing)
	}
	return rc.fence(lost)
}

// RunWithout recovers without the node that FenceWithout has fenced, if any.
func (rc *Recoverer) RunWithout(ctx context.Context) {
	if !rc.cfg.File.Fenced(rc.cfg.Without) {
		return
	}
	r := &Plan{Recoverer: rc, lost: []ids.Node{rc.cfg.Without}, survivors: []ids.Node{rc.cfg.Self}, lossless: true}
	for ; ctx.Err() == nil; clock.Sleep(ctx, retryWithout) {
		err := r.Run(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		rc.cfg.Log.Warn("cannot continue alone yet", "err", err)
	}
}
