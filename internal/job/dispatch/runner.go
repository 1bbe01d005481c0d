package dispatch

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/agent"
)

// RunnerConfig holds the dependencies of a Runner.
type RunnerConfig struct {
	Self    ids.Node
	Log     *slog.Logger
	State   *stateclient.Client
	Manager *agent.Manager
	Host    func(ids.Node) string
	// Capacity returns what this node offers to the queue, or false if that is not known yet. It must not block.
	Capacity func() (queuestate.Capacity, bool)
	Mail     bool // this node has a command to send mail
}

// Runner is a node's side of the batch queue. It declares the node's capacity, and has the manager follow the tasks in
// the local replica.
type Runner struct {
	cfg RunnerConfig
}

// NewRunner creates the Runner.
func NewRunner(cfg RunnerConfig) *Runner { return &Runner{cfg: cfg} }

const (
	// runnerRetry is the pause before the Runner repeats a step that had to wait.
	runnerRetry = 100 * time.Millisecond
	// runnerRest is how many times as long as a round took the Runner rests after it, which bounds its share of a CPU
	// while the cluster state changes constantly.
	runnerRest = 4
	// runnerRestLeast and runnerRestMost bound that rest. It delays only a change that follows another at once.
	runnerRestLeast = 2 * time.Millisecond
	runnerRestMost  = 250 * time.Millisecond
	// capacityEvery is how often a node compares its capacity with the stored one.
	capacityEvery = 2 * time.Second
)

// Run works until ctx ends.
func (rn *Runner) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for pause := time.Duration(0); clock.Sleep(ctx, pause); {
			pause = rn.declare(ctx)
		}
	})
	rn.follow(ctx)
	return nil
}

// declare stores this node's capacity if it has changed, and returns when to look again.
func (rn *Runner) declare(ctx context.Context) time.Duration {
	v := rn.cfg.State.View()
	own, known := rn.cfg.Capacity()
	if !known {
		return runnerRetry
	}
	own.Node, own.Mail = rn.cfg.Self, rn.cfg.Mail
	stored, err := v.Capacities()
	if err == nil && !slices.ContainsFunc(stored, func(c queuestate.Capacity) bool { return sameCapacity(&c, &own) }) {
		_, err = rn.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Capacity: &own}))
	}
	if err != nil && ctx.Err() == nil {
		rn.cfg.Log.Debug("cannot declare the node's capacity to the queue", "err", err)
	}
	return capacityEvery
}

func sameCapacity(a, b *queuestate.Capacity) bool {
	x, y := &a.Amount, &b.Amount
	return a.Node == b.Node && a.Processor == b.Processor && a.Mail == b.Mail && x.CPUs == y.CPUs && x.Memory == y.Memory && slices.Equal(x.Resources, y.Resources)
}

// follow passes the tasks to the manager after each change of the replica.
func (rn *Runner) follow(ctx context.Context) {
	st := rn.cfg.State
	// An older replica could show a task as waiting that the previous daemon has started, or omit one that runs here.
	for rn.sync(ctx) != nil {
		if !clock.Sleep(ctx, runnerRetry) {
			return
		}
	}
	follower := rn.cfg.Manager.NewTaskFollower(agent.TaskSource{
		Submission: func(id ids.Job) (queuestate.Submission, error) { return st.View().Submission(id) },
		Launch:     func(id ids.Job) ([]byte, error) { return st.View().Launch(id) },
		Host:       rn.cfg.Host, HasGPUs: rn.hasGPUs, Refuse: rn.refuse,
	})
	defer follower.Wait()
	for ctx.Err() == nil {
		changed, began := st.Changed(), time.Now()
		var again <-chan time.Time
		if tasks, err := rn.tasks(); err != nil {
			rn.cfg.Log.Error("cannot read the queue's tasks", "err", err)
			again = time.After(restartEvery)
		} else if follower.Follow(ctx, tasks) {
			again = time.After(runnerRetry)
		}
		clock.Sleep(ctx, min(max(runnerRest*time.Since(began), runnerRestLeast), runnerRestMost))
		select {
		case <-ctx.Done():
		case <-changed:
		case <-again:
		}
	}
}

func (rn *Runner) sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, freshLimit)
	defer cancel()
	return rn.cfg.State.Sync(ctx)
}

// tasks returns the active tasks of one revision.
func (rn *Runner) tasks() (tasks []queuestate.Active, err error) {
	err = rn.cfg.State.Snapshot(func(v state.View) error {
		info, err := v.Info()
		if err == nil && info.Counters.Queue.Tasks > 0 { // even an empty scan passes over deleted keys
			tasks, err = v.Tasks()
		}
		if errs.Has(err, errs.NotFound) { // the cluster is being created
			return nil
		}
		return err
	})
	return tasks, err
}

func (rn *Runner) hasGPUs() bool {
	own, known := rn.cfg.Capacity()
	if !known { // the scheduler has used what the previous daemon declared
		stored, _ := rn.cfg.State.View().Capacities()
		if i := slices.IndexFunc(stored, func(c queuestate.Capacity) bool { return c.Node == rn.cfg.Self }); i >= 0 {
			own = stored[i]
		}
	}
	return slices.ContainsFunc(own.Amount.Resources, func(r queuestate.Resource) bool { return r.Name == queuestate.GPU && r.Count > 0 })
}

func (rn *Runner) refuse(ctx context.Context, op queuestate.Op, job ids.Job, why string) error {
	_, err := rn.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Change: &queuestate.Change{Op: op, Job: job, Why: why}}))
	return err
}
