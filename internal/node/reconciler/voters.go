package reconciler

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/voters"
)

const (
	// stepLimit bounds one step of a group towards its voters.
	stepLimit = 10 * time.Second
	// spreadEvery is how often this node may hand over a volume that it leads so that
	// another leads as many: a take-over makes the volume's users wait for a moment.
	spreadEvery = 10 * time.Second
)

// voterInputs converts the members to the input of package voters.
func (rc *Reconciler) voterInputs(st multiraft.Status, current []state.Member) []voters.Member {
	var out []voters.Member
	for _, m := range current {
		if m.Role == state.RoleClient {
			continue
		}
		since := rc.silent[m.ID]
		sleeper := rc.cfg.Catalog.Resting(m.ID) && !slices.Contains(st.Voters, m.ID) // it gets no vote
		out = append(out, voters.Member{ID: m.ID, Witness: !m.Keeps(), Leaving: m.State == state.Leaving,
			Alive: since.IsZero() && !sleeper, Missed: !since.IsZero() && time.Since(since) > rc.cfg.Tracker.Grace, CaughtUp: st.Progress[m.ID].CaughtUp})
	}
	return out
}

// stepVoters takes one step towards a group's desired voters, and reports whether none was needed.
func (rc *Reconciler) stepVoters(ctx context.Context, g *multiraft.Group, current []state.Member) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	st := g.Status()
	step := voters.Next(voters.Group{Leader: rc.cfg.Self, Voters: st.Voters, Learners: st.Learners, Joint: st.Joint}, rc.voterInputs(st, current))
	switch step.Kind {
	case voters.AddLearner:
		return false, g.AddLearner(ctx, step.Add[0])
	case voters.Reseat:
		for _, a := range step.Add { // before they vote, whoever dies then
			if g.ID() != ids.RecordGroup || rc.cfg.Catalog.Known()[a].Role == state.RoleWitness {
				continue
			}
			if err := rc.cfg.Authority.SendKey(ctx, a); err != nil {
				return false, err
			}
		}
		return false, g.Reseat(ctx, step.Add, step.Demote, step.Drop)
	case voters.Drop:
		return false, g.Reseat(ctx, nil, nil, step.Drop)
	case voters.Transfer:
		return false, g.TransferLeadership(ctx, step.Add[0])
	}
	if to := rc.betterLeader(st); to != 0 {
		return false, g.TransferLeadership(ctx, to)
	}
	if step.Why != "" {
		return false, errs.E(errs.Busy, "change voters", fmt.Sprint("group ", g.ID()), "%s", step.Why)
	}
	return true, nil
}

// betterLeader returns a voter to take over from this node if it is compute-only, and otherwise 0.
func (rc *Reconciler) betterLeader(st multiraft.Status) ids.Node {
	if rc.cfg.Catalog.KeepsFiles(rc.cfg.Self) {
		return 0
	}
	for _, v := range st.Voters {
		if rc.cfg.Catalog.KeepsFiles(v) && rc.silent[v].IsZero() && st.Progress[v].CaughtUp {
			return v
		}
	}
	return 0
}

// spreadLeaders hands over one volume if this node leads more than its share. The root volume and the cluster
// state stay, because everything would wait for them.
func (rc *Reconciler) spreadLeaders(ctx context.Context) {
	leads := map[ids.Node]int{}
	var mine *multiraft.Group
	for _, g := range rc.cfg.Replicas.All() {
		st := g.Status()
		if st.Leader == 0 || st.Joint {
			return // first things first
		}
		leads[st.Leader]++
		if v, _ := g.ID().Volume(); v != 0 && st.Leader == rc.cfg.Self {
			mine = g
		}
	}
	if mine == nil {
		return
	}
	var able []ids.Node
	st := mine.Status()
	for _, v := range st.Voters {
		if v != rc.cfg.Self && rc.cfg.Catalog.KeepsFiles(v) && rc.silent[v].IsZero() && st.Progress[v].CaughtUp {
			able = append(able, v)
		}
	}
	to := voters.Spread(rc.cfg.Self, leads, able)
	if to == 0 {
		return
	}
	rc.spread = time.Now()
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	err := mine.TransferLeadership(ctx, to)
	rc.cfg.Log.Info("transferring a volume's leadership: this node leads more volumes than others", "group", uint64(mine.ID()), "to", to.String(), "err", err)
}
