package dispatch

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
)

// DrainerConfig holds the dependencies of a Drainer.
type DrainerConfig struct {
	Self      ids.Node
	Log       *slog.Logger
	RPC       *rpc.Endpoint
	State     *stateclient.Client
	Cluster   Cluster
	Manager   *agent.Manager
	Home      *home.Home
	Scheduler *Scheduler
	Running   func() []ids.Node // lists the live nodes that can run jobs
}

// Drainer moves jobs off nodes that are drained, shutting down or leaving.
type Drainer struct {
	cfg DrainerConfig

	going atomic.Int32 // shutdowns and evacuations that need this node's forShutdown mark
}

// NewDrainer creates the Drainer and registers its handlers.
func NewDrainer(cfg DrainerConfig) *Drainer {
	dr := &Drainer{cfg: cfg}
	cfg.RPC.Handle(methodHeed, dr.serveHeed)
	cfg.RPC.Handle(methodYield, dr.serveYield)
	cfg.RPC.Handle(methodYieldJob, dr.serveYieldJob)
	return dr
}

// callLimit bounds a short request to another node.
const callLimit = 2 * time.Second

const (
	// The values of drain marks. A node removes its own forShutdown mark when it runs again; any other mark stays
	// until it is deleted.
	forShutdown  = "until it is back"
	UntilUndrain = "until unum undrain"
)

// Methods of the endpoint, both nothing -> nothing.
const (
	methodHeed  = "node.heed"  // the answer comes when the node goes by all settings made before
	methodYield = "node.yield" // it kills the jobs that then run again elsewhere
)

// methodYieldJob is methodYield for one job that uses the files of a drained node: yieldRequest -> nothing.
const methodYieldJob = "node.yield-job"

type yieldRequest struct {
	Job     ids.Job  `cbor:"1,keyasint"`
	Drained ids.Node `cbor:"2,keyasint"`
}

const (
	// MarkLimit bounds the command that sets or removes a drain mark. It exceeds an election, but does not hold up a
	// machine that shuts down after all others.
	MarkLimit = 10 * time.Second
	// shutdownLimit bounds the moves of a machine that shuts down. With MarkLimit it leaves the
	// node half a minute to stop in, of TimeoutStopSec in packaging/unum.service.
	shutdownLimit = 50 * time.Second
	// backEvery is how often a node looks whether it is still drained for a shutdown that is over.
	backEvery = time.Second
)

func (dr *Drainer) serveHeed(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
	return nil, nil, dr.cfg.Cluster.Sync(ctx)
}

func (dr *Drainer) serveYield(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	dr.cfg.Manager.Yield("it is drained")
	return nil, nil, nil
}

func (dr *Drainer) serveYieldJob(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var r yieldRequest
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	dr.cfg.Manager.YieldJob(r.Job, r.Drained)
	return nil, nil, nil
}

// Propagate waits briefly until the nodes that run jobs have seen a new setting. Those that do not answer learn
// it from their replicas later.
func (dr *Drainer) Propagate(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	var wg sync.WaitGroup
	for _, p := range dr.cfg.Running() {
		wg.Go(func() {
			if _, err := dr.cfg.RPC.Call(ctx, p, methodHeed, nil, nil, nil); err != nil {
				dr.cfg.Log.Debug("cannot notify a member of a changed setting", "member", p.String(), "err", err)
			}
		})
	}
	wg.Wait()
}

// Drain moves the jobs off d.Node, which is marked as drained, and returns those that remain. It fails with
// class Busy if the mark is removed meanwhile.
func (dr *Drainer) Drain(ctx context.Context, d home.Drain) (left []ids.Job, err error) {
	ctx, end := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer end(nil)
	wg.Go(func() {
		for was := false; ctx.Err() == nil; clock.Sleep(ctx, pollPause) {
			is := dr.cfg.Cluster.Drained(d.Node)
			if was && !is {
				end(errs.E(errs.Busy, "drain", d.Node.String(), "the node was undrained in the meantime"))
			}
			was = is
		}
	})
	d.Yield = func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		_, err := dr.cfg.RPC.Call(ctx, d.Node, methodYield, nil, nil, nil)
		return err
	}
	d.YieldJob = func(ctx context.Context, job *jobstate.Job) error {
		ctx, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		_, err := dr.cfg.RPC.Call(ctx, job.Node, methodYieldJob, yieldRequest{job.ID, d.Node}, nil, nil)
		return err
	}
	d.Allocations, d.Release = func() ([]jobstate.Job, error) { return dr.allocations(d.Node) }, dr.release
	if left, err = dr.cfg.Home.Drain(ctx, d); ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return left, err
}

// allocations returns the records of the tasks that have an allocation on a node.
func (dr *Drainer) allocations(n ids.Node) (jobs []jobstate.Job, err error) {
	tasks, err := dr.cfg.State.View().Tasks()
	for i := range tasks {
		if slices.Contains(tasks[i].Nodes, n) {
			jobs = append(jobs, tasks[i].Record)
		}
	}
	return jobs, err
}

// release requeues a task, or cancels one that must not run again.
func (dr *Drainer) release(ctx context.Context, job ids.Job) error {
	s, err := dr.cfg.State.View().Submission(job)
	if err != nil {
		return err
	}
	c := queuestate.Change{Op: queuestate.OpRequeue, Job: job, Why: "one of its nodes was drained"}
	if s.Request.NoRestart {
		c.Op = queuestate.OpCancel
	}
	ctx, cancel := context.WithTimeout(ctx, MarkLimit)
	defer cancel()
	_, err = dr.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Change: &c}))
	return err
}

// canEvacuate reports whether this node has jobs and another node could take them.
func (dr *Drainer) canEvacuate() bool {
	return len(dr.cfg.Manager.Jobs()) > 0 && dr.cfg.Scheduler.OthersAvailable()
}

// ShutDown drains this node until its daemon runs again. It returns when the movable jobs have migrated, after a
// minute at most.
func (dr *Drainer) ShutDown(ctx context.Context, reason string) error {
	if !dr.canEvacuate() {
		dr.logRootUsers(ctx)
		return nil
	}
	dr.going.Add(1)
	if err := dr.markGoing(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, shutdownLimit)
	defer cancel()
	_, err := dr.cfg.Home.Drain(ctx, home.Drain{Node: dr.cfg.Self, Reason: reason, Going: true, Tied: true,
		Say: func(line string) { dr.cfg.Log.Info("moving jobs before the daemon stops", "drain", line) }})
	return err
}

// logRootUsers names the jobs on other nodes that a shutdown of this one will stall, and a reboot will end.
func (dr *Drainer) logRootUsers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	for _, j := range dr.cfg.Home.RootUsers(ctx, dr.cfg.Self) {
		dr.cfg.Log.Warn("a job on another node uses this node's files, and cannot finish without them", "job", j.Record.ID, "node", j.Record.Node.String())
	}
}

// markGoing marks this node as drained for as long as dr.going is positive.
func (dr *Drainer) markGoing(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, MarkLimit)
	defer cancel()
	if !dr.cfg.Cluster.Drained(dr.cfg.Self) {
		_, err := dr.cfg.State.Do(ctx, state.Command{Who: principal.Principal{Node: dr.cfg.Self}, Put: &state.Put{Key: jobstate.DrainKey(dr.cfg.Self), Value: []byte(forShutdown), Expect: new(uint64)}})
		if err != nil && !dr.cfg.Cluster.Drained(dr.cfg.Self) { // migration needs the cluster state
			return errs.Wrap(err, "drain", dr.cfg.Self.String())
		}
	}
	dr.Propagate(ctx)
	return nil
}

// Run removes the drain mark of a past shutdown. It keeps checking, because the local replica may receive the
// mark only after the start.
func (dr *Drainer) Run(ctx context.Context) error {
	for ; ctx.Err() == nil; clock.Sleep(ctx, backEvery) {
		if !dr.cfg.Cluster.Drained(dr.cfg.Self) {
			continue
		}
		k, err := dr.cfg.State.View().Get(jobstate.DrainKey(dr.cfg.Self))
		if err != nil || string(k.Value) != forShutdown || dr.going.Load() > 0 {
			continue
		}
		c, cancel := context.WithTimeout(ctx, MarkLimit)
		_, err = dr.cfg.State.Do(c, state.Command{Who: principal.Principal{Node: dr.cfg.Self}, Delete: &state.Delete{Key: k.Key, Expect: &k.Mod}})
		cancel()
		dr.cfg.Log.Info("ending the drain from the last shutdown", "err", err)
	}
	return nil
}

// Evacuate migrates the movable jobs of a node that is about to leave. It precedes the announcement, after which
// the local replica may receive no more updates.
func (dr *Drainer) Evacuate(ctx context.Context, say func(string)) {
	if !dr.canEvacuate() || dr.cfg.Cluster.Known()[dr.cfg.Self].State != state.Active {
		return
	}
	if slices.ContainsFunc(dr.cfg.Manager.Jobs(), func(j proto.JobInfo) bool { return j.Record.Local.Replica.Replaced() }) {
		dr.going.Add(1)
		defer dr.going.Add(-1)
		if err := dr.markGoing(ctx); err != nil { // services act on the mark
			say("no job has moved: " + errs.Line(err))
			return
		}
	}
	d := home.Drain{Node: dr.cfg.Self, Reason: "that node has left the cluster", Going: true, Say: func(line string) { say(printable.String(line)) }}
	if _, err := dr.cfg.Home.Drain(ctx, d); err != nil && ctx.Err() == nil {
		say("not all jobs have moved: " + errs.Line(err))
	}
}
