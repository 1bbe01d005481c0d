package queueserver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/sched/queue"
)

const (
	// roundEvery is how often the scheduler runs when the cluster state does not change. Loads, liveness and leadership
	// change without it.
	roundEvery = time.Second
	// idlePause is the least time between two rounds that find an empty queue, which the jobs of unum run would otherwise
	// cause hundreds of times a second.
	idlePause = 20 * time.Millisecond
	// repeatPause is the pause after a decision about the same jobs as the one before.
	repeatPause = 250 * time.Millisecond
	// proposeLimit bounds the proposal of one decision. A new leader decides anew.
	proposeLimit = 5 * time.Second
)

// Run schedules the queue and sends its mail while this node leads the cluster state.
func (s *Server) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		s.cfg.State.Loops().Run(ctx, leader.Loop{Name: "mail", Begin: func(*sync.WaitGroup) leader.Round { return s.newPostman().round }})
	})
	s.cfg.State.Loops().Run(ctx, leader.Loop{Name: "queue", Changed: s.cfg.State.Changed, Begin: s.beginTerm})
	return nil
}

func (s *Server) beginTerm(*sync.WaitGroup) leader.Round {
	var last []ids.Job
	swept := clock.Now()
	return func(ctx context.Context) (leader.Pace, error) {
		pause, wait, err := s.round(ctx, &last)
		if clock.Now().Sub(swept) > sweepEvery {
			swept = clock.Now()
			s.sweepScripts(ctx)
		}
		return leader.Pace{Rest: pause, Wait: wait}, err
	}
}

// lock takes the right to decide, unless ctx ends first.
func (s *Server) lock(ctx context.Context) (unlock func(), err error) {
	select {
	case s.deciding <- struct{}{}:
		return func() { <-s.deciding }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// inputs returns the scheduler's inputs from the local replica.
func (s *Server) inputs(r *reader) (in *queue.Inputs, err error) {
	err = s.cfg.State.Snapshot(func(v state.View) error {
		in, err = r.inputs(s, v)
		return err
	})
	return in, err
}

// round makes and proposes one decision. The next is due after a change, but not before pause, and at the latest after wait.
// last holds the subjects of the previous decision.
func (s *Server) round(ctx context.Context, last *[]ids.Job) (pause, wait time.Duration, err error) {
	unlock, err := s.lock(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer unlock()
	began := clock.Now()
	in, err := s.inputs(&s.rounds)
	if err != nil || len(in.Queue.Submissions) == 0 {
		s.overflow.Store(nil)
		return idlePause, roundEvery, err
	}
	plan := queue.Schedule(in)
	s.overflow.Store(&plan.Overflow)
	pause, wait = clock.Now().Sub(began), roundEvery // a long queue thus takes at most half a processor
	if plan.Wake != 0 {
		wait = min(wait, time.Duration(plan.Wake-in.Now))
	}
	d := plan.Decision
	if len(d.Starts)+len(d.Orders)+len(d.Failures) == 0 {
		*last = nil
		return pause, max(wait, idlePause), nil
	}
	if err = s.decide(ctx, &d); err != nil {
		return max(pause, idlePause), wait, err
	}
	subjects := subjectsOf(&d)
	if slices.Equal(subjects, *last) { // the state machine has skipped it, for example because it holds too many jobs
		pause = max(pause, repeatPause)
	}
	*last = subjects
	return pause, wait, nil
}

func (s *Server) decide(ctx context.Context, d *queuestate.Decision) error {
	ctx, cancel := context.WithTimeout(ctx, proposeLimit)
	defer cancel()
	_, err := s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Decision: d}))
	return err
}

// subjectsOf returns the jobs that a decision names.
func subjectsOf(d *queuestate.Decision) (jobs []ids.Job) {
	for _, o := range d.Orders {
		jobs = append(jobs, o.Job)
	}
	for _, start := range d.Starts {
		jobs = append(jobs, start.Job)
	}
	for _, f := range d.Failures {
		jobs = append(jobs, f.Job)
	}
	return jobs
}

// methodPromise has the leader admit a submission with a deadline: promiseRequest -> ids.Job.
const methodPromise = "queue.promise"

type promiseRequest struct {
	Submit   queuestate.Submit `cbor:"1,keyasint"`
	TestOnly bool              `cbor:"2,keyasint,omitempty"`
	Admin    bool              `cbor:"3,keyasint,omitempty"` // the submitter is an administrator
}

// promiseRetry is the first pause before the leader is asked again for a promise. It doubles up to roundEvery.
const promiseRetry = 20 * time.Millisecond

// promise submits through the leader, because on any other node a busy scheduler would outdate every calendar.
func (s *Server) promise(ctx context.Context, req promiseRequest) (id ids.Job, err error) {
	for retry := backoff.New(promiseRetry, roundEvery); ; {
		if leader, _ := s.cfg.State.Group().Leader(); leader == 0 {
			err = errs.E(errs.NoQuorum, "", "", "too few storage nodes answer to elect a leader")
		} else {
			_, err = s.cfg.RPC.Call(ctx, leader, methodPromise, req, nil, &id)
		}
		// A witness, which leads only briefly, does not have the method.
		again := stateclient.Retryable(err) || errs.Has(err, errs.Stale) || errs.Has(err, errs.NotSupported) && s.witnessLeads()
		if !again || !retry.Wait(ctx) {
			return id, err
		}
	}
}

func (s *Server) witnessLeads() bool {
	leader, _ := s.cfg.State.Group().Leader()
	return s.cfg.Cluster.Known()[leader].Role == state.RoleWitness
}

func (s *Server) servePromise(ctx context.Context, _ ids.Node, b, _ []byte) (any, []byte, error) {
	var req promiseRequest
	if err := wire.Unmarshal(b, &req); err != nil {
		return nil, nil, err
	}
	unlock, err := s.lock(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer unlock()
	if err := s.sync(ctx); err != nil {
		return nil, nil, err
	}
	sub := &req.Submit.Submission
	if id, err := s.cfg.State.View().Repeated(sub); !errs.Has(err, errs.NotFound) { // its own promise would be in its way
		return id, nil, err
	}
	var spare []ids.Node
	if s.sleepers != nil && !req.TestOnly {
		spare = s.sleepers.Wakeable() // first, so that a node that wakes just now is either spare or up
	}
	in, err := s.inputs(&s.rounds)
	if err == nil { // the inputs lack the limit of a user without submissions
		err = addQuota(in, s.cfg.State.View(), sub.UID)
	}
	if err != nil {
		return nil, nil, err
	}
	in.Privileged = req.Admin
	if sub.Promise, err = queue.Admit(in, sub); err != nil || req.TestOnly {
		return ids.Job(0), nil, s.wakeForPromise(ctx, in, sub, spare, err)
	}
	req.Submit.Epoch = in.Queue.Epoch
	id, err := s.propose(ctx, &req.Submit)
	return id, nil, err
}
