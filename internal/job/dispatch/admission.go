package dispatch

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/home"
)

const (
	// claimLimit bounds the proposal of a claim or its release. It exceeds an election.
	claimLimit = 5 * time.Second
	// reportLag is the pause before a refused claim is made once more: the report of an end that the user has just seen
	// may be on its way.
	reportLag = 250 * time.Millisecond
)

// Admit implements home.AdmitFunc. For a job that is neither limited nor a step of a gang, it only reads the local replica.
func (g *Registry) Admit(ctx context.Context, a home.Admission) (release func(started bool), err error) {
	c := &state.Claim{Job: a.Job, UID: a.UID, CPUs: queuestate.CPUs(a.MilliCPUs), Memory: a.Memory, Parent: a.Parent, Node: a.Node}
	v := g.state.View()
	limit, err := v.Limit(c.UID)
	if err != nil {
		return nil, err
	}
	if !limit.Limits() {
		if step, err := v.MayBeStep(c); !step {
			return nil, err
		}
	}
	if err = g.propose(ctx, state.Command{Claim: c}); errs.Has(err, errs.NoSpace) {
		clock.Sleep(ctx, reportLag)
		err = g.propose(ctx, state.Command{Claim: c})
	}
	release = func(started bool) {
		// If this fails, the report of the job's end frees the claim, or it expires.
		g.propose(ctx, state.Command{Release: &state.Release{Job: c.Job, UID: c.UID, Started: started}})
	}
	switch {
	case err == nil:
		return release, nil
	case errs.Has(err, errs.NoSpace):
		return nil, errs.E(errs.NoSpace, "", "", "%w", err).WithRemedy("unum usage limit; unum submit waits for room")
	case !limit.Limits(): // the step runs all the same, and is charged like any job
		return nil, nil
	case stateclient.Retryable(err):
		return nil, errs.E(errs.NoQuorum, "", "", "cannot check your limit of %v: too few storage nodes answer", limit).WithRemedy("unum status")
	}
	return nil, errs.Wrap(err, "check your limit", "")
}

// Allocated reports whether the local replica shows a user's task with an allocation on a node.
func (g *Registry) Allocated(job ids.Job, uid uint32, n ids.Node) bool {
	a, err := g.state.View().Task(job)
	return err == nil && a.Record.Spec.UID == uid && slices.Contains(a.Nodes, n)
}

// propose sends a claim or a release. It outlasts the caller, because a claim whose outcome is unknown blocks the user's room.
func (g *Registry) propose(ctx context.Context, c state.Command) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), claimLimit)
	defer cancel()
	c.Rules = queuestate.Rules
	_, err := g.state.Do(ctx, c)
	return err
}
