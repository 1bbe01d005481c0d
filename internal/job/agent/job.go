package agent

import (
	"context"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/batch"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// job is one incarnation of a job on the node that executes it. The type itself holds what every feature needs: the
// record, the task, and whether and why the job has ended. Each feature is a part with its own state. A part may use
// the job's own fields, but calls the methods of other parts. hooks.go says when each part acts.
type job struct {
	m         *Manager
	l         proto.Launch // of a recovered or arriving job, only what is still needed
	home      ids.Node
	dir       string        // of a detached job (package jobdir); "" otherwise
	from      clock.Instant // when it began here
	recovered bool          // it is detached, and an earlier daemon started it
	queued    bool          // it is a task of the batch queue
	files     batch.Files   // what its launcher opens

	task       driver.Task
	supervisor supervisor
	restart    restartPolicy
	move       *migrate.Handover

	features
	hooks hooks

	doomed chan struct{} // closed, under mu, when it is killed
	over   chan struct{} // closed, under mu, when the record is final
	left   chan struct{} // closed when the manager has released it

	unsettled atomic.Bool // the previous daemon may have left it in the middle of a migration

	// steering is held while the job is frozen, thawed or migrated for the queue (queueOrders) or for the node's owner
	// (borrowing), so that the two take turns.
	steering sync.Mutex

	// mu guards what follows, and those fields of the parts that must change together with it.
	mu        sync.Mutex
	rec       jobstate.Job
	arriving  bool            // it is moving here and does not run yet
	started   bool            // its program has run here
	stopped   *jobapi.Stopped // the program is stopped, and its caller may not know
	overruled bool            // it is being terminated, and why holds even if the program exits by itself
	why       *proto.Ending   // the first reason for killing it
	fate      *proto.Ending   // how it ended, or why it never began; set before over is closed
}

// features are the parts of a job.
type features struct {
	author      authorship
	borrowing   borrowing
	checkpoints checkpointing
	gpus        gpuAccess
	lease       jobLease
	limit       timeLimit
	log         outputLog
	memory      memoryLimit
	meta        metadata
	mount       sharedMount
	network     jobNetwork
	orders      queueOrders
	pipes       forwardedPipes
	processes   processList
	published   publishedFiles
	reporter    reporter
	root        rootFiles
	scratch     scratchDir
	secrets     secretAccess
	session     interactiveSession
	steps       stepTable
	suspension  suspension
	transaction transaction
}

// assemble gives a job with a record its parts, policies and hooks.
func (j *job) assemble() *job {
	j.features = features{
		author: authorship{j: j}, borrowing: newBorrowing(j), checkpoints: checkpointing{j: j}, gpus: gpuAccess{j},
		lease: jobLease{j: j}, limit: timeLimit{j: j}, log: outputLog{j}, memory: memoryLimit{j}, meta: metadata{j: j},
		mount: sharedMount{j}, network: jobNetwork{j: j}, orders: queueOrders{j: j}, processes: newProcessList(j),
		published: publishedFiles{j: j}, reporter: reporter{j: j}, root: rootFiles{j: j}, scratch: scratchDir{j},
		secrets: secretAccess{j}, session: interactiveSession{j: j}, steps: stepTable{j: j}, suspension: suspension{j: j},
		transaction: transaction{j: j}, pipes: forwardedPipes{j: j},
	}
	j.choosePolicies()
	j.hooks = hooksOf(j)
	return j
}

// newJob returns a job that is about to start. Its driver must exist.
func (m *Manager) newJob(l proto.Launch, home ids.Node) *job {
	l.PinProcessor()
	j := m.jobOf(l, jobstate.Job{
		ID: l.Job, Incarnation: l.Incarnation, Home: home, Node: m.cfg.Self, Receipt: l.Receipt, Start: m.cfg.Clock.Wall().UnixNano(), Declined: l.Declined,
		Spec:  jobstate.Spec{UID: l.UID, Argv: l.Program.Argv, Cwd: l.Program.Cwd, Detached: l.Detach, Name: l.Name, Restart: l.Restart != nil, Patience: l.Patience},
		Local: jobstate.Local{Net: l.Net, Parent: l.Parent, Caller: l.Caller, As: l.As, Wants: l.Wants, Named: l.Pinned && !l.Blind, Every: l.Every, Movable: l.Movable, Limits: l.Limits, Replica: l.Replica, Allocation: l.Allocation},
	})
	j.task = m.drivers[l.Driver].NewTask(l.Job, j.dir)
	j.rec.Local.HasSecrets, j.rec.Local.InTransaction = len(l.Secrets) > 0, l.Transaction != ""
	j.rec.Local.Spreads, j.rec.Local.Child, j.rec.Local.Immobile = len(l.Program.Spread) > 0, l.Program.Child != nil, immobility(&l)
	return j
}

// jobOf returns a job with the given record. The caller sets its task.
func (m *Manager) jobOf(l proto.Launch, r jobstate.Job) *job {
	l.Patience = r.Spec.Patience
	j := &job{m: m, l: l, home: r.Home, rec: r, queued: r.Local.Queued, from: clock.Now(), doomed: make(chan struct{}), over: make(chan struct{}), left: make(chan struct{})}
	if r.Spec.Detached {
		j.dir = m.jobDir(r.ID)
	}
	j.move = m.moves.NewHandover(r.ID, movable{j})
	return j.assemble()
}

// signal sends sig to the program's process group, wherever the job continues.
func (j *job) signal(sig int) error { return j.move.Signal(jobapi.Tell{Signal: sig}) }

// tell passes on a signal or a terminal event from the job's caller.
func (j *job) tell(t jobapi.Tell) {
	if t.Signal == int(unix.SIGCONT) {
		j.mu.Lock()
		j.stopped = nil
		j.mu.Unlock()
	}
	if j.move.Signal(t); t.Signal == int(unix.SIGHUP) {
		j.session.callerHungUp()
	}
}

func (j *job) info() proto.JobInfo {
	i := proto.JobInfo{Record: j.record(), Moving: j.move.Status()}
	i.CPU = i.Record.CPU
	if j.task.PID() != 0 && !i.Record.State.Finished() {
		i.CPU = int64(j.task.CPU()) + i.Record.Local.Parts.CPU
		i.RSS, i.Stopped = j.task.Usage()
		i.Frozen = j.suspension.frozenWhy()
		i.Stopped = i.Stopped || i.Frozen != ""
	}
	return i
}

func (j *job) record() jobstate.Job {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.rec
}

// alive returns a context that ends when the job does, or is killed.
func (j *job) alive(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		select {
		case <-j.doomed:
		case <-j.task.Done():
		case <-ctx.Done():
		}
		cancel(errs.E(errs.NotFound, "", "", "the job has ended"))
	}()
	return ctx, func() { cancel(nil) }
}

func (j *job) arrives() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.arriving
}

// here reports whether the job is this node's: neither is it still to come, nor has it left.
func (j *job) here() bool { return !j.arrives() && j.record().Node == j.m.cfg.Self }

// hasStarted reports whether the job's program has run here.
func (j *job) hasStarted() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.started
}

// hold keeps Manager.Run from returning until release is called. ctx ends with the job or the daemon. serving is false
// if the daemon is already stopping.
func (j *job) hold() (ctx context.Context, release func(), serving bool) {
	m := j.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.base == nil {
		return nil, nil, false
	}
	m.wg.Add(1)
	ctx, cancel := j.alive(m.base)
	return ctx, func() {
		cancel()
		m.wg.Done()
	}, true
}

func (j *job) isReplica() bool { return j.record().Local.Replica != nil }

// bound reports whether a restartable job has started this one, perhaps indirectly. That job may be replaced within
// seconds, so this one is frozen whenever it is not known to hold its lease.
func (j *job) bound() bool {
	c := j.record().Local.Caller
	return c != nil && c.Bound
}

// boundTo returns the incarnation that the job is a step of, or zeros.
func (j *job) boundTo() (ids.Job, ids.Incarnation) {
	if r := j.record(); r.Local.Caller != nil && !r.Spec.Detached {
		return r.Local.Caller.Root, r.Local.Caller.RootIncarnation
	}
	return 0, 0
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
