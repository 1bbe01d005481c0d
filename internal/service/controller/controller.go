// Package controller keeps the replicas of services running. It acts on the node that leads the cluster state:
// it observes jobs and their health, lets package rollout decide, and stores the result. The job layer places,
// starts and restarts each replica, which is an ordinary restartable job.
//
// Invariants:
//   - A replica's job is created by the compare-and-swap that adds it to the record, so a former leader starts none.
//   - A replica is stopped only after the record shows it as retiring. That is never undone, so any leader may go on.
//
// Locks: none. Only Run uses the fields of term, and only Run writes Controller.cleared.
//
// Failures: without a quorum nothing changes. A node that neither answers nor loses its session delays fencing, and
// with it the next start of a single replica.
package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/service/probe"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Config holds the dependencies of a Controller.
type Config struct {
	Log       *slog.Logger
	Clock     clock.Clock
	State     *stateclient.Client
	Cluster   dispatch.Cluster
	Scheduler *dispatch.Scheduler
	Registry  *dispatch.Registry
	Home      *home.Home
	Manager   *agent.Manager
	Events    *events.Recorder
	Tracker   *members.Tracker
	RPC       *rpc.Endpoint

	// Alive reports whether a node answers and its replicas are not frozen, so that their health means something.
	Alive func(ids.Node) bool
	// Restarting reports whether a node has recently said that its daemon restarts.
	Restarting func(ids.Node) bool
	// Health returns the health of a node's replicas.
	Health func(context.Context, ids.Node) (map[ids.Job]probe.Health, error)
	// Drain waits until a retiring replica has no connections.
	Drain func(context.Context, ids.Node, ids.Job) error
}

// Controller runs the services while this node leads, and describes them on any node.
type Controller struct {
	cfg     Config
	reader  servicestate.Reader
	cleared sync.Map // the latest rollout.Plan.Cleared of each service that has one, by name
}

// New creates the Controller.
func New(cfg Config) *Controller { return &Controller{cfg: cfg} }

const (
	// busyEvery is the pause between rounds while a service is changing, and idleEvery otherwise. Health changes
	// without a change of the cluster state.
	busyEvery = 200 * time.Millisecond
	idleEvery = time.Second
	// roundRest is how many times as long as a round took the controller rests after it, within leastRest and busyEvery.
	roundRest = 10
	leastRest = 50 * time.Millisecond
	// proposeLimit bounds one change of a record.
	proposeLimit = 5 * time.Second
)

// Run works until ctx ends.
func (c *Controller) Run(ctx context.Context) error {
	wake := notify.NewSignal()
	c.cfg.State.Loops().Run(ctx, leader.Loop{Name: "services", Changed: c.cfg.State.Changed, Wake: wake, Begin: func(workers *sync.WaitGroup) leader.Round {
		return (&term{Controller: c, retiring: workers, wake: wake}).pacedRound
	}})
	return nil
}

// term is the memory of one period of leadership.
type term struct {
	*Controller
	services map[string]*tracked
	absences map[ids.Node]absence // of all server nodes
	retiring *sync.WaitGroup
	wake     notify.Signal
}

// tracked is the leader's memory of one service.
type tracked struct {
	planner rollout.Planner
	fenced  map[ids.Job]*atomic.Bool // of the replicas whose retirement has begun

	nextClaim, nextMove, nextSpread clock.Instant
}

func (l *term) pacedRound(ctx context.Context) (leader.Pace, error) {
	began := time.Now()
	wait, err := l.round(ctx)
	return leader.Pace{Rest: min(max(roundRest*time.Since(began), leastRest), busyEvery), Wait: wait}, err
}

// round takes one step for every service, and returns when the next is due at the latest.
func (l *term) round(ctx context.Context) (wait time.Duration, err error) {
	all, err := l.Observe(ctx, "")
	if err != nil {
		return idleEvery, err
	}
	was := l.services
	l.services, wait = map[string]*tracked{}, idleEvery
	l.trackAbsences()
	daemons := sync.OnceValue(func() map[ids.Node]rollout.Daemon { return l.askDaemons(ctx) })
	peers := map[string]rollout.Peer{}
	for _, s := range all {
		peers[s.Name] = rollout.Peer{Service: s.Service, Replicas: s.Observed}
	}
	for _, s := range all {
		t := cmp.Or(was[s.Name], &tracked{})
		l.services[s.Name] = t
		if idle := s.Awaits != "" || s.Disabled && len(s.Replicas) == 0; !idle && !rollout.Settled(s.Service) {
			wait = busyEvery
		}
		l.followRetirements(ctx, s, t)
		l.planMoves(ctx, s, t)
		if e := l.step(ctx, s, t, peers, daemons); !errs.Has(e, errs.Stale) && !errs.Has(e, errs.NotFound) && !stateclient.Retryable(e) {
			err = errors.Join(err, errs.Wrap(e, "", s.Name))
		}
	}
	return wait, err
}

func (l *term) step(ctx context.Context, s *Status, t *tracked, peers map[string]rollout.Peer, daemons func() map[ids.Node]rollout.Daemon) error {
	in := rollout.Inputs{Now: time.Duration(clock.Awake()), Wall: l.cfg.Clock.Wall().UnixNano(), Disabled: s.Disabled, Replicas: s.Observed, Peers: peers}
	if rollout.NeedsDaemons(s.Service, in) {
		in.Daemons = daemons()
	}
	plan := t.planner.Step(s.Service, in)
	if plan.Next.Failure.Count != s.Failure.Count { // explanations are too costly for every round
		l.Explain(ctx, s)
		plan = t.planner.Step(s.Service, in)
	}
	l.publishCleared(s.Name, plan.Cleared)
	ctx, cancel := context.WithTimeout(ctx, proposeLimit)
	defer cancel()
	next, change := plan.Next, state.ObjectChange{Delete: plan.Delete}
	var release func(started bool)
	collectLayers(s.Service, next, l.cfg.State.View().Job)
	if plan.Start && clock.Now() >= t.nextClaim && !awaitsLayer(next, s.Observed) {
		var err error
		if change.Start, release, err = l.admit(ctx, next); err == nil {
			next.Blocked, next.Replicas = "", append(next.Replicas, servicestate.Replica{Job: change.Start.ID, Version: next.Current.Number, Inherits: next.TakeLayer()})
		} else if errs.Has(err, errs.NoSpace) {
			next.Blocked, t.nextClaim = errs.Line(err), clock.Now().Add(claimEvery)
		} else {
			return err
		}
	}
	if !plan.Delete && reflect.DeepEqual(next, s.Service) {
		return nil
	}
	next.Failure.Why = state.Cut(next.Failure.Why, proto.MaxReason)
	next.Restarts.Why = state.Cut(next.Restarts.Why, proto.MaxReason)
	change.Object = next.Object()
	_, err := l.cfg.State.Do(ctx, state.ObjectCommand(change))
	if err != nil && release != nil {
		release(false) // no effect if the job exists after all
	}
	if s.OneOff != "" { // only its caller is concerned
		return err
	}
	if f := next.Failure; err == nil && f.Count != s.Failure.Count {
		l.cfg.Log.Warn("a replica failed", "service", s.Name, "version", f.Version, "job", uint64(f.Job), "rolled_back", f.RolledBack)
		l.cfg.Events.Record(failureEvent(next))
	}
	if err == nil {
		for _, e := range plan.Excused {
			l.cfg.Events.Record(excuseEvent(next, e))
		}
	}
	return err
}

// failureEvent describes a service's latest failure. The cause is private, because it may quote the health check.
func failureEvent(s *servicestate.Service) events.Event {
	f, what := s.Failure, "a replica "
	if f.RolledBack {
		what = fmt.Sprintf("version %d was rolled back, because a replica ", f.Version)
	}
	e := events.Event{Kind: events.ReplicaFailed, Node: f.Node, Subject: s.Subject(), Text: what + "failed", Private: what + f.Why, Owner: s.Owner}
	if f.Job != 0 {
		e.Jobs = []ids.Job{f.Job}
	}
	return e
}

// claimEvery is how often a replica that exceeds its user's limit is tried again.
const claimEvery = 3 * time.Second

// admit returns a new job of the current version, counted against its user's limit.
func (c *Controller) admit(ctx context.Context, s *servicestate.Service) (_ *jobstate.Stored, release func(bool), err error) {
	l, err := Launch(&s.Current)
	if err != nil {
		return nil, nil, err
	}
	if l.Job, err = c.cfg.Registry.NewID(ctx); err != nil {
		return nil, nil, err
	}
	need := Need(l)
	if release, err = c.cfg.Registry.Admit(ctx, home.Admission{Job: l.Job, UID: l.UID, MilliCPUs: int64(need.CPUs), Memory: need.Memory}); err != nil {
		return nil, nil, err
	}
	return &jobstate.Stored{ID: l.Job, Home: s.Current.Home, Spec: jobstate.Spec{UID: l.UID, Name: l.Name, Cwd: l.Program.Cwd,
		Argv: jobstate.CutArgv(l.Program.Argv, state.ReportedArgv), Again: wire.MustMarshal(l)}}, release, nil
}

// Launch decodes what starts a replica of a version.
func Launch(v *servicestate.Version) (*proto.Launch, error) {
	l := new(proto.Launch)
	if err := wire.Unmarshal(v.Launch, l); err != nil || l.Restart == nil {
		return nil, errs.E(errs.Corrupt, "", "", "version %d has no valid launch specification", v.Number)
	}
	return l, nil
}

// Need returns what one replica counts against its user's limit.
func Need(l *proto.Launch) queuestate.Amount {
	stated := (&jobapi.Ask{Limit: true, CPUs: l.Restart.CPUs, Memory: l.Restart.Memory}).Limits()
	return queuestate.Amount{CPUs: cmp.Or(queuestate.CPUs(stated.MilliCPUs), queuestate.CPU), Memory: stated.Memory}
}
