// Package leader runs the loops that only the leader of the cluster state runs.
//
// Invariants:
//   - The context of a round ends with the Raft term, also if this node wins the next one.
//   - A loop's next term begins only after the rounds and workers of its previous one have returned.
//
// A deposed leader learns of that late, so a round must make its changes by compare-and-swap.
//
// Failures: a failed round is repeated at the loop's own pace. A loop that keeps failing appears in Failing.
package leader

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// failingFor is how long every round of a loop must fail before that is reported. It exceeds an election.
	failingFor = 30 * time.Second
	// failingRounds is how many rounds must fail in that time, so that one round across a stall is not reported.
	failingRounds = 3
	// failureRest is the least pause after a failed round.
	failureRest = 20 * time.Millisecond
)

// Pace says when the next round is due. Both times count from the end of a round.
type Pace struct {
	Rest time.Duration // the least pause
	Wait time.Duration // the pause if nothing wakes the loop
}

// Round does what is due. An error of class Stale, a lost compare-and-swap, is not a failure.
type Round func(ctx context.Context) (Pace, error)

// Loop is one duty of the leader.
type Loop struct {
	Name string // a noun for logs and health, such as "queue"
	// Begin returns the round of a new term, with fresh memory. Goroutines that outlive a round join workers.
	Begin func(workers *sync.WaitGroup) Round

	// These wake the loop, and may be nil. Changed is called before each round.
	Changed func() <-chan struct{}
	Wake    <-chan struct{}
}

// Group is the Raft group whose leader runs the loops.
type Group interface {
	// Lead waits until this node leads, and calls f with a context that ends with the term.
	Lead(ctx context.Context, f func(context.Context)) error
}

// Runner runs the loops of one node.
type Runner struct {
	group Group
	log   *slog.Logger

	mu      sync.Mutex
	failing map[string]error
}

// New creates the Runner.
func New(g Group, log *slog.Logger) *Runner {
	return &Runner{group: g, log: log, failing: map[string]error{}}
}

// Run runs a loop whenever this node leads, until ctx ends.
func (r *Runner) Run(ctx context.Context, l Loop) {
	for ctx.Err() == nil {
		if r.group.Lead(ctx, func(term context.Context) { r.runTerm(term, l) }) != nil {
			<-ctx.Done() // the group has stopped, and its host reports why
		}
	}
}

func (r *Runner) runTerm(ctx context.Context, l Loop) {
	var workers sync.WaitGroup
	defer workers.Wait()
	defer r.setFailing(l.Name, nil)
	var failures streak
	for round := l.Begin(&workers); ctx.Err() == nil; {
		var changed <-chan struct{}
		if l.Changed != nil {
			changed = l.Changed()
		}
		pace, err := round(ctx)
		if ctx.Err() != nil {
			return
		}
		r.judge(l.Name, &failures, err)
		if err != nil {
			pace.Rest = max(pace.Rest, failureRest)
		}
		due := time.After(pace.Wait)
		clock.Sleep(ctx, pace.Rest)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-l.Wake:
		case <-due:
		}
	}
}

// streak counts consecutive failed rounds.
type streak struct {
	rounds int
	since  time.Time
}

func (r *Runner) judge(name string, s *streak, err error) {
	if err == nil || errs.Has(err, errs.Stale) {
		*s = streak{}
		r.setFailing(name, nil)
		return
	}
	if s.rounds++; s.rounds == 1 {
		s.since = time.Now()
		r.log.Warn("a round of the leader has failed", "loop", name, "err", err)
	}
	if s.rounds >= failingRounds && time.Since(s.since) >= failingFor {
		r.setFailing(name, err)
	}
}

func (r *Runner) setFailing(name string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		delete(r.failing, name)
	} else {
		r.failing[name] = err
	}
}

// Failing returns the last error of each loop that keeps failing in the current term.
func (r *Runner) Failing() map[string]error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.failing)
}
