package queueserver

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/queue"
)

// Sleepers are the nodes that sleep to save power.
type Sleepers interface {
	// Resting reports whether a node is going to sleep, asleep or waking.
	Resting(ids.Node) bool
	// Wakeable lists those that a job may wake.
	Wakeable() []ids.Node
	// Rouse begins to wake one.
	Rouse(ctx context.Context, n ids.Node, why string) error
}

// SetSleepers must be called before Run.
func (s *Server) SetSleepers(sl Sleepers) { s.sleepers = sl }

// Needs returns queue.Needs for the local replica as it is now.
func (s *Server) Needs() (func(spare []ids.Node) map[ids.Node]ids.Job, error) {
	in, err := s.inputs(new(reader))
	return func(spare []ids.Node) map[ids.Node]ids.Job { return queue.Needs(in, spare) }, err
}

// wakeForPromise wakes the sleepers that could keep a refused deadline, and returns class Stale, so that the request is
// repeated. Nothing is promised on a node that may fail to wake. If sleepers do not help, it returns the refusal.
func (s *Server) wakeForPromise(ctx context.Context, in *queue.Inputs, sub *queuestate.Submission, spare []ids.Node, refusal error) error {
	for k := range spare {
		promise, err := queue.Admit(in.WithUp(spare[:k+1]), sub)
		if err != nil || promise == nil {
			continue
		}
		for _, n := range promise.Nodes {
			if !slices.Contains(spare, n) {
				continue
			}
			if err := s.sleepers.Rouse(ctx, n, "a job with a deadline needs it"); err != nil {
				return err
			}
		}
		return errs.E(errs.Stale, "", "", "the deadline can be promised only when %v has woken", spare[k]).WithRemedy("submit the job again")
	}
	return refusal
}
