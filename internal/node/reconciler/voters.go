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
	"github.com/unum-os/unum/internal/member/replicas"
)

// stepLimit bounds one step of a group towards its voters.
const stepLimit = 10 * time.Second

// candidate is a member that can have replicas.
type candidate struct {
	voters.Member
	resting bool // it gets no vote
}

func (rc *Reconciler) candidates(current []state.Member) []candidate {
	var out []candidate
	for _, m := range current {
		if m.Role == state.RoleClient {
			continue
		}
		c, since := candidate{replicas.Candidate(m), rc.cfg.Catalog.Resting(m.ID)}, rc.silentSince(m.ID)
		c.Alive, c.Missed = since.IsZero(), !since.IsZero() && time.Since(since) > rc.cfg.Tracker.Grace && !rc.cfg.Tracker.InMaintenance(m.ID)
		out = append(out, c)
	}
	return out
}

// hasVolumes reports whether a node has a replica that only a planned move takes away.
func (rc *Reconciler) hasVolumes(n ids.Node) bool {
	c := rc.cfg.Replicas.Census()
	return c.Listed[n] > 0 || c.Shedding > 0
}

// nextStep returns what this node, as a group's leader, should do to reach a placement.
func (rc *Reconciler) nextStep(st multiraft.Status, p *state.Placement, candidates []candidate) voters.Step {
	target := p.Planned()
	members := make([]voters.Member, len(candidates))
	for i, c := range candidates {
		c.Alive = c.Alive && (!c.resting || slices.Contains(st.Voters, c.ID))
		c.Leaving = c.Leaving || len(target) > 0 && !slices.Contains(target, c.ID)
		c.CaughtUp = st.Progress[c.ID].CaughtUp
		members[i] = c.Member
	}
	step := voters.Next(voters.Group{Leader: rc.cfg.Self, Voters: st.Voters, Learners: st.Learners, Joint: st.Joint, Target: target}, members)
	if step.Kind == voters.Nothing && !rc.cfg.Catalog.KeepsFiles(rc.cfg.Self) { // a compute-only node may be switched off
		if able, lagging := rc.successors(st); len(able) > 0 {
			return voters.Step{Kind: voters.Transfer, Add: able[:1]}
		} else if lagging && step.Why == "" {
			step.Why = "waiting for a storage node that can lead"
		}
	}
	return step
}

// successors lists the storage nodes that could take over a group, and reports whether a live one cannot yet.
func (rc *Reconciler) successors(st multiraft.Status) (able []ids.Node, lagging bool) {
	for _, v := range st.Voters {
		switch {
		case v == rc.cfg.Self || !rc.cfg.Catalog.KeepsFiles(v) || !rc.silentSince(v).IsZero():
		case st.Progress[v].CaughtUp:
			able = append(able, v)
		default:
			lagging = true
		}
	}
	return able, lagging
}

// takeStep carries a step out, and reports whether none was needed.
func (rc *Reconciler) takeStep(ctx context.Context, g *multiraft.Group, step voters.Step) (done bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	switch step.Kind {
	case voters.AddLearner:
		if v, is := g.ID().Volume(); is {
			if err := rc.cfg.Replicas.Prepare(ctx, step.Add[0], v); err != nil {
				return false, err
			}
		}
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
	if step.Why != "" {
		return false, errs.E(errs.Busy, "change voters", fmt.Sprint("group ", g.ID()), "%s", step.Why)
	}
	return true, nil
}
