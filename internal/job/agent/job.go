package agent

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/batch"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// job is one incarnation of a job on the node that executes it.
type job struct {
	m    *Manager
	l    proto.Launch // of a recovered or arriving job, only what is still needed
	home ids.Node
	dir  string        // of a detached job (package jobdir); "" otherwise
	from clock.Instant // when it began here

	task       driver.Task
	supervisor supervisor
	lease      leasePolicy
	restart    restartPolicy
	move       *migrate.Handover
	recovered  bool        // it is detached, and an earlier daemon started it
	queued     bool        // it is a task of the batch queue
	files      batch.Files // what its launcher opens
	allocation *job        // the interactive job whose session it is to be

	steps   stepTable
	listing chan struct{} // full while the command lines of its processes are read

	doomed chan struct{} // closed, under mu, when it is killed
	over   chan struct{} // closed, under mu, when the record is final
	left   chan struct{} // closed when the manager has released it

	reporting sync.Mutex      // guards offered, and is held while reporting that the job runs here
	offered   *jobstate.Offer // the standing offer, which a report without it would withdraw

	author authorship

	unsettled atomic.Bool // the previous daemon may have left it in the middle of a migration

	network atomic.Pointer[jobnet.Network] // nil: it has none of its own, or not yet

	steering sync.Mutex // held while an order is carried out or a guest is tended; guards what follows
	refused  refusal
	visit    visit

	saving sync.Mutex // held while the metadata in dir is written

	mu        sync.Mutex // guards what follows
	rec       jobstate.Job
	arriving  bool            // it is moving here and does not run yet
	started   bool            // its program has run here
	signalled bool            // a user has told it to end
	view      *hostfs.View    // its root, if that is another node's
	stopped   *jobapi.Stopped // the program is stopped, and its caller may not know
	leaseEnd  clock.Instant
	thawed    clock.Instant // when its lease was last renewed after a lapse
	timeout   clock.Instant // 0: never, or it is suspended
	alarms    alarms
	orders    orders
	frozen    *suspension   // nil unless it is suspended
	overruled bool          // it is being terminated, and why holds even if the program exits by itself
	why       *proto.Ending // the first reason for killing it
	fate      *proto.Ending // how it ended, or why it never began; set before over is closed
}

// newJob returns a job that is about to start. Its driver must exist.
func (m *Manager) newJob(l proto.Launch, home ids.Node) *job {
	l.PinProcessor()
	j := m.jobOf(l, jobstate.Job{
		ID: l.Job, Incarnation: l.Incarnation, Home: home, Node: m.cfg.Self, Receipt: l.Receipt, Start: m.cfg.Clock.Wall().UnixNano(), Declined: l.Declined,
		Spec:  jobstate.Spec{UID: l.UID, Argv: l.Program.Argv, Cwd: l.Program.Cwd, Detached: l.Detach, Name: l.Name, Restart: l.Restart != nil, Patience: l.Patience},
		Local: jobstate.Local{Net: l.Net, Parent: l.Parent, Caller: l.Caller, As: l.As, Wants: l.Wants, Named: l.Pinned && !l.Blind, Every: l.Every, Limits: l.Limits, Replica: l.Replica, Allocation: l.Allocation},
	})
	j.task = m.drivers[l.Driver].NewTask(l.Job, j.dir)
	j.rec.Local.HasSecrets, j.rec.Local.InTransaction = len(l.Secrets) > 0, l.Transaction != ""
	return j
}

// jobOf returns a job with the given record. The caller sets its task.
func (m *Manager) jobOf(l proto.Launch, r jobstate.Job) *job {
	l.Patience = r.Spec.Patience
	j := &job{m: m, l: l, home: r.Home, rec: r, queued: r.Local.Queued, from: clock.Now(), doomed: make(chan struct{}), over: make(chan struct{}), left: make(chan struct{})}
	j.listing = make(chan struct{}, 1)
	if r.Spec.Detached {
		j.dir = m.jobDir(r.ID)
	}
	j.move = m.moves.NewHandover(r.ID, movable{j})
	j.choosePolicies()
	return j
}

// await waits for the program's end, and for that of everything it has started. It fails if ctx ends first.
func (j *job) await(ctx context.Context, stopped func(*jobapi.Stopped)) (driver.Exit, error) {
	stop := j.limit()
	j.watchAllocation()
	exit, err := j.task.Wait(ctx, stopped)
	stop()
	if err == nil && exit.Draining == nil {
		j.reap()
	} else if err == nil {
		j.endAuthor()
	}
	return exit, err
}

// watchAllocation starts what a queued job needs while its program runs, besides its time limit.
func (j *job) watchAllocation() {
	if j.watchSteps(); j.interactive() {
		go j.holdAllocation()
	}
}

// moved reports whether the processes that have ended were only what a migration left behind. It waits while
// that is in doubt.
func (j *job) moved() bool {
	j.move.AwaitOwner()
	return closed(j.over)
}

// conclude makes the record final after await. With flush, the job's writes are made durable first.
func (j *job) conclude(exit driver.Exit, flush bool) {
	j.endSteps(exit)
	left, status := j.leaveScratch(), exit.Status
	left = cmp.Or(j.endNetwork(status != nil), left)
	var unflushed, unpublished error
	if status != nil {
		unpublished = j.m.published(context.Background(), j.task.PID(), j.from, true)
	}
	if flush && (status != nil || !j.m.stopping()) { // the last node to stop has no majority to wait for
		unflushed = j.flush(context.Background())
	}
	inputRead := j.l.Transaction != "" && j.inputRead()
	var unlaunched *proto.Ending
	if status != nil {
		unlaunched = j.closeLog(status.Code)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if closed(j.over) { // it has moved after all
		return
	}
	e := j.why
	switch {
	case j.overruled:
	case exit.OverLimit:
		e = j.overMemory(exit)
	case unlaunched != nil:
		e = unlaunched
	case status != nil && status.Stragglers:
		e = proto.Killed("the command left background processes running, whose work may be incomplete")
	case status != nil:
		e = &proto.Ending{State: jobstate.Exited, Code: status.Code, Signal: status.Signal, Text: left, Taken: status.Taken, Peak: status.Peak}
		if exit.Starved {
			j.blameMemory(e)
		}
	case e == nil: // its lease has expired, or it was killed from outside
		e = proto.Killed(fmt.Sprintf("the job was killed on node %v", j.m.cfg.Self))
		if why := j.lease.expired(); why != "" {
			e.Text += ": " + why
		}
		if exit.Starved {
			j.blameMemory(e)
		}
	}
	if j.rec.Peak = exit.Peak; status != nil {
		j.rec.CPU = j.rec.Local.CPUBefore + status.CPU
		e = j.unpublished(e, unpublished)
		if unflushed != nil {
			e = j.restart.unflushed(e, j.m.cfg.Self, unflushed)
		}
	}
	if j.l.Transaction != "" {
		j.m.cfg.Transactions.Exited(j.l.Transaction, e.State == jobstate.Exited && e.Code == 0 && e.Signal == 0 && !exit.Starved, inputRead)
	}
	j.finish(e)
}

// finish makes the record final and reports it. j.mu is held.
func (j *job) finish(e *proto.Ending) {
	e = j.restart.outcome(j.withParts(e))
	j.rec.State, j.rec.Code, j.rec.Signal, j.rec.Text, j.rec.End = e.State, e.Code, e.Signal, e.Text, j.m.cfg.Clock.Wall().UnixNano()
	j.rec.Cause, j.fate = e.Reason, e
	close(j.over)
	j.m.count.ended(e.State)
	if e.State != jobstate.Exited || e.Starved {
		j.m.cfg.Log.Info("job ended abnormally", "job", j.l.Job, "reason", e.Text)
	}
	j.m.cfg.Registry.Put(j.rec)
}

// reap waits until nothing of the task is left. A stopping manager leaves behind what does not die.
func (j *job) reap() {
	cpu := j.task.Reap(j.m.late)
	if !closed(j.m.late) { // otherwise processes may be left
		j.endAuthor()
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if cpu > 0 && j.rec.CPU == 0 {
		j.rec.CPU = int64(cpu)
	}
}

// kill ends the job and everything in it at once. The first reason that is not nil is kept.
func (j *job) kill(why *proto.Ending) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.why == nil {
		j.why = why
	}
	if !closed(j.doomed) {
		close(j.doomed)
	}
	j.task.Kill()
}

// killed returns why the job was killed, or nil.
func (j *job) killed() *proto.Ending {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.why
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
		j.callerHungUp()
	}
}

func (j *job) leasedUntil() clock.Instant {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.leaseEnd
}

// meta returns what the next daemon needs, except for the task's handle. A job that is starting counts as running.
func (j *job) meta() jobdir.Meta {
	j.mu.Lock()
	defer j.mu.Unlock()
	mt := jobdir.Meta{Record: j.rec, From: int64(j.from), Until: int64(j.timeout), Limit: j.l.Timeout, Driver: j.l.Driver, Batch: j.batch(),
		Guest: j.l.Guest, Expired: j.overruled && j.why.Reason == jobstate.OverTime}
	if j.frozen != nil {
		mt.Left, mt.Held = int64(j.frozen.left), j.frozen.held
	}
	mt.Record.State = cmp.Or(mt.Record.State, jobstate.Running)
	return mt
}

func (j *job) info() proto.JobInfo {
	i := proto.JobInfo{Record: j.record(), Moving: j.move.Status()}
	i.CPU = i.Record.CPU
	if j.task.PID() != 0 && !i.Record.State.Finished() {
		i.CPU = int64(j.task.CPU())
		i.RSS, i.Stopped = j.task.Usage()
		i.Frozen = j.frozenWhy()
		i.Stopped = i.Stopped || i.Frozen != ""
	}
	return i
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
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

// stopping reports whether the daemon is.
func (m *Manager) stopping() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.base == nil || m.base.Err() != nil
}

func (j *job) arrives() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.arriving
}

// here reports whether the job is this node's: neither is it still to come, nor has it left.
func (j *job) here() bool { return !j.arrives() && j.record().Node == j.m.cfg.Self }
