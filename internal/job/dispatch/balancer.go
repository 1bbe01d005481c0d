package dispatch

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/fs/waits"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/sched/consent"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

// TaskMover is the batch queue. It moves its tasks itself, because each needs room for its allocation.
type TaskMover interface {
	// Destinations returns where each task may move now. It costs a round of the queue's scheduler.
	Destinations(jobs []ids.Job) map[ids.Job][]ids.Node
	// Move returns when the task has moved or the move has failed. Class Busy means that there is no room now.
	Move(ctx context.Context, job ids.Job, to ids.Node, receipt []byte, why string) error
}

// BalancerConfig holds the dependencies of a Balancer.
type BalancerConfig struct {
	Self      ids.Node
	Started   time.Time // when the node started
	Log       *slog.Logger
	RPC       *rpc.Endpoint
	State     *stateclient.Client
	Cluster   Cluster
	Loads     *load.Table
	Manager   *agent.Manager
	Home      *home.Home
	Scheduler *Scheduler
	Queue     TaskMover
	Reads     *waits.Counter // of nodes' own disks
	Leases    *waits.Counter // that other nodes hold
	Settings  func() consent.Settings
	Leaving   func() bool // reports whether this node is leaving the cluster
}

// Balancer measures this node's jobs and migrates those that package policy finds cheaper elsewhere.
type Balancer struct {
	cfg BalancerConfig

	used atomic.Pointer[measurement] // nil until the first measurement

	looking sync.Mutex // held for a round and its migration, and only tried; guards rules
	rules   policy.Balancer

	mu   sync.Mutex // guards gate
	gate policy.Gate
}

// NewBalancer creates the Balancer and registers its handlers.
func NewBalancer(cfg BalancerConfig) *Balancer {
	bl := &Balancer{cfg: cfg}
	cfg.RPC.Handle(methodBalance, bl.serveBalance)
	cfg.RPC.Handle(methodGate, bl.serveGate)
	return bl
}

// Methods of the endpoint.
const (
	methodBalance = "node.balance" // balanceRequest -> balanceReply: one look, now
	methodGate    = "node.gate"    // gateRequest -> nothing; class Busy: not now
)

type balanceRequest struct {
	DryRun bool `cbor:"1,keyasint,omitempty"`
}

type balanceReply struct {
	Text string `cbor:"1,keyasint"`
}

// gateRequest asks a node whether the balancer may send it a job, or says that this is over.
type gateRequest struct {
	Done bool `cbor:"1,keyasint,omitempty"`
}

const (
	// balanceWait bounds how long a requested round waits for the periodic one.
	balanceWait = 2 * time.Second
	// balanceTries is of how many jobs one look finds out that they cannot move, before it gives up.
	balanceTries = 8
	// balanceLimit bounds the wait for one move.
	balanceLimit = 10 * time.Minute
)

// Run measures the jobs and, while balancing is on, migrates them.
func (bl *Balancer) Run(ctx context.Context) error {
	var looks sync.WaitGroup
	defer looks.Wait()
	for ; ctx.Err() == nil; clock.Sleep(ctx, policy.LookEvery) {
		bl.measure()
		looks.Go(func() { bl.balanceIfDue(ctx) }) // a move may take long, and ages go on
	}
	return nil
}

// AddAges adds the ages of this node's jobs to its load, once they have been measured.
func (bl *Balancer) AddAges(l *policy.Load) {
	if u := bl.used.Load(); u != nil {
		l.Ages, l.Ended = u.ages, u.ended
	}
}

// Request makes node p run one round now, and returns its outcome.
func (bl *Balancer) Request(ctx context.Context, p ids.Node, dryRun bool) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, balanceLimit)
	defer cancel()
	var r balanceReply
	_, err := bl.cfg.RPC.Call(ctx, p, methodBalance, balanceRequest{dryRun}, nil, &r)
	return r.Text, err
}

// move is a migration that pays. The zero value is none.
type move struct {
	job       ids.Job
	submitted bool
	policy.Decision
}

// bestMove returns the move that gains most. A round that an administrator has requested considers the jobs that the
// settings leave alone too. The caller holds looking.
func (bl *Balancer) bestMove(ctx context.Context, requested bool) move {
	u, now := bl.used.Load(), clock.Now()
	if u == nil || !u.busy || !requested && !u.balanced || bl.cfg.Leaving() {
		return move{}
	}
	in := policy.Inputs{Policy: bl.cfg.Cluster.Policy(), Home: bl.cfg.Self, At: bl.cfg.Self, Seed: uint64(now), Limit: bl.cfg.Loads.Limit(), Loads: bl.cfg.Scheduler.Candidates(now)}
	known, settings := bl.cfg.Cluster.Known(), bl.cfg.Settings()
	whyNot := settings.WhyNotBalance
	if requested {
		whyNot = settings.WhyNotEvacuate
	}
	var jobs []policy.Running
	var tasks []ids.Job
	for _, info := range bl.cfg.Manager.Jobs() {
		j := u.running(&info)
		if j.Fixed = j.Fixed || whyNot(bl.cfg.Manager.Mobility(j.Job)) != ""; !j.Fixed && info.Record.Local.Queued {
			tasks = append(tasks, j.Job)
		}
		if w := info.Record.Local.Wants; w != nil {
			j.NotOn = slices.Clone(w.NotOn)
			for _, l := range in.Loads {
				if l.Node != bl.cfg.Self && (lacksLabel(known[l.Node], &l, w.Labels) || l.MemTotal > 0 && w.Memory > l.MemTotal-min(l.MemUsed, l.MemTotal)) {
					j.NotOn = append(j.NotOn, l.Node)
				}
			}
		}
		jobs = append(jobs, j)
	}
	asked := false
	for range balanceTries {
		i, d := bl.rules.Best(time.Since(bl.cfg.Started), in, jobs)
		if i < 0 {
			if asked {
				bl.rules.Confined(time.Since(bl.cfg.Started))
			}
			break
		}
		m := move{jobs[i].Job, slices.Contains(tasks, jobs[i].Job), d}
		if m.submitted && !asked { // only now, because it costs a round of the queue's scheduler
			asked = true
			bl.confine(jobs, tasks, in.Loads)
			continue
		}
		why := bl.cfg.Manager.Hindrance(ctx, m.job, d.Chosen)
		if why == "" {
			return m
		}
		bl.cfg.Log.Debug("not moving a job that would benefit from it", "job", uint64(m.job), "why", why)
		bl.rules.Leave(time.Since(bl.cfg.Started), m.job)
	}
	return move{}
}

// confine limits those of jobs that are tasks to the nodes where the queue lets them go.
func (bl *Balancer) confine(jobs []policy.Running, tasks []ids.Job, loads []policy.Load) {
	allowed := bl.cfg.Queue.Destinations(tasks)
	for i := range jobs {
		j := &jobs[i]
		if !slices.Contains(tasks, j.Job) {
			continue
		}
		for _, l := range loads {
			if l.Node != bl.cfg.Self && !slices.Contains(allowed[j.Job], l.Node) {
				j.NoRoom = append(j.NoRoom, l.Node)
			}
		}
	}
}

// balanceIfDue is one periodic round.
func (bl *Balancer) balanceIfDue(ctx context.Context) {
	if !bl.looking.TryLock() {
		return
	}
	defer bl.looking.Unlock()
	if bl.rules.Resting(time.Since(bl.cfg.Started)) {
		return
	}
	var m move
	if settings := bl.cfg.Settings(); settings.Balances() {
		m = bl.bestMove(ctx, false)
	}
	if bl.rules.Due(time.Since(bl.cfg.Started), m.job != 0) {
		text, err := bl.rebalance(ctx, m)
		bl.cfg.Log.Debug("balancer run finished", "outcome", text, "err", err)
	}
}

// rebalance migrates a job if the destination admits it, and describes the outcome. The caller holds looking.
func (bl *Balancer) rebalance(ctx context.Context, m move) (string, error) {
	job, d := m.job, m.Decision
	gate := func(ctx context.Context, q gateRequest) error {
		ctx, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		_, err := bl.cfg.RPC.Call(ctx, d.Chosen, methodGate, q, nil, nil)
		return err
	}
	if err := gate(ctx, gateRequest{}); errs.Has(err, errs.Busy) {
		return fmt.Sprintf("job %d stays for now: %v is receiving another job, or has just received one", job, d.Chosen), nil
	} else if err != nil {
		return "", errs.Wrap(err, fmt.Sprintf("cannot move %d", job), d.Chosen.String())
	}
	defer gate(context.WithoutCancel(ctx), gateRequest{Done: true}) // unheard, it opens later
	if len(d.Inputs.Demand.Talk) > 0 && bl.awaits(d.Chosen) {       // two partners must not change places
		return fmt.Sprintf("job %d stays for now: a job is coming from %v", job, d.Chosen), nil
	}
	bl.cfg.Loads.Placed(clock.Now(), d.Chosen, d.Inputs.Demand)
	why := fmt.Sprintf("the balancer found it cheaper on %v by %.2f", d.Chosen, d.Gain())
	text := fmt.Sprintf("job %d moved to %v, where it is cheaper by %.2f", job, d.Chosen, d.Gain())
	began := time.Now()
	var err error
	if m.submitted {
		ctx, cancel := context.WithTimeout(ctx, balanceLimit)
		defer cancel()
		if err = bl.cfg.Queue.Move(ctx, job, d.Chosen, d.Receipt(), why); errs.Has(err, errs.Busy) {
			bl.rules.Refused(time.Since(bl.cfg.Started))
			return fmt.Sprintf("job %d stays for now: %s", job, errs.Line(err)), nil
		}
	} else if moved, failure := bl.cfg.Home.Migrate(ctx, home.Wish{Job: job, To: d.Chosen, Receipt: d.Receipt(), Unasked: true, Reason: why}); failure != nil {
		err = failure
	} else {
		text += fmt.Sprintf(": it was frozen for %v", moved.Freeze.Round(time.Millisecond))
	}
	if err != nil {
		bl.rules.Failed(time.Since(bl.cfg.Started), job)
		return "", err
	}
	bl.rules.Moved(time.Since(bl.cfg.Started), time.Since(began), &d)
	return text, nil
}

func (bl *Balancer) awaits(from ids.Node) bool {
	bl.mu.Lock()
	defer bl.mu.Unlock()
	return bl.gate.Awaits(time.Since(bl.cfg.Started), from)
}

func (bl *Balancer) serveGate(_ context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q gateRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}

	bl.mu.Lock()
	defer bl.mu.Unlock()
	if q.Done {
		bl.gate.Done(time.Since(bl.cfg.Started), from)
	} else if !bl.gate.Enter(time.Since(bl.cfg.Started), from) {
		return nil, nil, errs.E(errs.Busy, "", "", "another job has priority")
	}
	return nil, nil, nil
}

func (bl *Balancer) serveBalance(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q balanceRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	for began := time.Now(); !bl.looking.TryLock(); clock.Sleep(ctx, pollPause) {
		if time.Since(began) > balanceWait || ctx.Err() != nil {
			return balanceReply{"it is moving a job right now"}, nil, nil
		}
	}
	defer bl.looking.Unlock()
	switch m := bl.bestMove(ctx, true); {
	case bl.cfg.Cluster.Drained(bl.cfg.Self):
		return balanceReply{"it is drained"}, nil, nil
	case m.job == 0:
		return balanceReply{"no job to move"}, nil, nil
	case q.DryRun:
		return balanceReply{fmt.Sprintf("job %d would move to %v, where it is cheaper by %.2f", m.job, m.Chosen, m.Gain())}, nil, nil
	default:
		text, err := bl.rebalance(ctx, m)
		return balanceReply{text}, nil, err
	}
}
