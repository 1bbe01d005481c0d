package reconciler

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/member/replicas"
)

// planRest is how many times longer the planner of volumes rests than it computes, so that many changes share a plan.
const planRest = 20

// reviewShare is for how many volumes one may be created, changed or deleted before all are planned again. Until then only
// those are, so that each change has a constant cost on average.
const reviewShare = 8

// smallCluster is the number of server nodes and witnesses beyond which the root volume gets a placement. Up to there,
// moving it would save next to nothing.
const smallCluster = 3

// volumePlanner begins the volumes' moves, during one term of the cluster state's leader.
type volumePlanner struct {
	rc    *Reconciler
	marks map[ids.Node]mark

	// The inputs of the last plan that was carried out.
	version    uint64
	candidates []candidate
	unreviewed int // changes since the last plan for all volumes
}

// mark is an entry of the cluster state's log that a member is expected to get.
type mark struct {
	index uint64
	since time.Time
}

// missStalled counts as missed the members that answer, but have not stored an entry for the grace period. With a hung
// disk, for example, a node would hold up every move to it.
func (vp *volumePlanner) missStalled(candidates []candidate) {
	st, now := vp.rc.cfg.State.Group().Status(), time.Now()
	marks := make(map[ids.Node]mark, len(candidates))
	for i := range candidates {
		c := &candidates[i]
		m, match := vp.marks[c.ID], st.Progress[c.ID].Match
		if _, replicates := st.Progress[c.ID]; !replicates || !c.Alive || match >= m.index {
			m = mark{st.Commit, now}
		}
		if marks[c.ID] = m; now.Sub(m.since) > vp.rc.cfg.Tracker.Grace {
			c.Alive, c.Missed = false, true
		}
	}
	vp.marks = marks
}

func (vp *volumePlanner) round(ctx context.Context) (leader.Pace, error) {
	cfg, began := &vp.rc.cfg, time.Now()
	pace := leader.Pace{Rest: busyPause, Wait: tickEvery}
	candidates := vp.rc.candidates(cfg.Catalog.Members())
	vp.missStalled(candidates)
	changed, version, all := cfg.Catalog.VolumesChanged(vp.version)
	if all = all || !slices.Equal(candidates, vp.candidates); !all && len(changed) == 0 {
		return pace, nil
	}
	if _, err := cfg.State.View().Info(); err != nil {
		if errs.Has(err, errs.NotFound) { // the cluster is being created
			err = nil
		}
		return pace, err
	}
	census, unreviewed := cfg.Replicas.Census(), vp.unreviewed+len(changed)
	volumes, only := newVolumes(changed, cfg.Replicas.Record)
	if all || !only || unreviewed*reviewShare >= census.Volumes {
		volumes, census.Planned, unreviewed = cfg.Catalog.AllVolumes(), nil, 0
	}
	if len(candidates) <= smallCluster && len(volumes) > 0 && volumes[0].ID == 0 && len(volumes[0].Placement.Planned()) == 0 {
		volumes = volumes[1:]
	}
	members, placed := make([]voters.Member, len(candidates)), replicas.Placed(volumes)
	for i := 0; census.Planned != nil && i < len(volumes); i++ { // Plan counts these itself
		for _, n := range volumes[i].Placement.Planned() {
			census.Planned[n]--
		}
	}
	for i, c := range candidates {
		members[i] = c.Member
		members[i].Alive, members[i].Load = c.Alive && !c.resting, census.Planned[c.ID]
	}
	if slices.ContainsFunc(members, func(m voters.Member) bool { return !m.Witness && !m.Alive && !m.Missed }) {
		// After an upgrade, the first nodes to start would get all volumes, and the others would copy them back.
		placed = slices.DeleteFunc(placed, func(v voters.Volume) bool { return len(v.Voters)+len(v.Target) == 0 })
	}
	var changes []state.Placing
	for _, m := range voters.Plan(members, placed, cfg.State.Group().Status().Voters) {
		i, _ := slices.BinarySearchFunc(volumes, m, func(v state.Volume, m voters.Move) int { return int(v.ID) - int(m.Volume) })
		changes = append(changes, state.Placing{Volume: m.Volume, Epoch: volumes[i].Placement.Epoch, Target: m.Target})
	}
	pace.Rest += min(planRest*time.Since(began), tickEvery)
	if len(changes) > 0 {
		if _, err := cfg.State.Do(ctx, state.PlacingCommand(changes...)); err != nil {
			return pace, errs.Wrap(err, "place volumes", "")
		}
		cfg.Log.Info("moving volumes", "count", len(changes))
	}
	vp.version, vp.candidates, vp.unreviewed = version, candidates, unreviewed
	return pace, nil
}

// newVolumes returns the changed volumes that exist, by number, unless one has ever begun a move. Only a move holds up
// other volumes, and it alone changes the balance by more than the creation or deletion of a volume does.
func newVolumes(changed []ids.Volume, record func(ids.Volume) (state.Volume, bool)) (volumes []state.Volume, only bool) {
	for _, id := range slices.Compact(slices.Sorted(slices.Values(changed))) {
		if v, listed := record(id); v.Placement.Epoch > 0 {
			return nil, false
		} else if listed {
			volumes = append(volumes, v)
		}
	}
	return volumes, true
}
