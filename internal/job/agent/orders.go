package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/proto"
)

const (
	// orderRetry is the pause before an order is tried again for a job that is starting, moving or without a lease.
	orderRetry = 20 * time.Millisecond
	// orderPause is the pause after an order has failed for another reason.
	orderPause = 5 * time.Second
	// thawMargin is how long its lease must still last for a job to be thawed. The shim enforces the lease from then on.
	thawMargin = 200 * time.Millisecond
)

// errNotNow says that an order has to wait a moment.
var errNotNow error = errs.E(errs.Stale, "", "", "the job is not ready for the order")

// orders is how far a job has followed the queue.
type orders struct {
	task    *queuestate.Task // as last seen in the cluster state; nil: never
	done    queuestate.Want  // the last order that was carried out
	obeying bool             // a goroutine works on the difference
}

// orderPending reports whether the task's order has yet to be carried out. An order that failed may have thawed a
// suspended job. j.mu is held.
func (j *job) orderPending() bool {
	o := &j.orders
	return o.task.Want != o.done || o.done == queuestate.Move || o.done == queuestate.Suspend && j.frozen == nil
}

// suspension is the state of a job that is frozen by the queue or for the node's owner.
type suspension struct {
	left time.Duration // of its time limit; 0: it has none
	held []int         // signals that wait, each once; only appended to
	told bool          // a job that is not queued has got a lethal signal, and may need to run to handle it
}

// ordered returns how a task ends for an order other than Run, Suspend and Move. Without a code, it runs again.
func ordered(t *queuestate.Task) *proto.Ending {
	switch t.Want {
	case queuestate.Stop:
		return &proto.Ending{State: jobstate.Killed, Code: jobapi.CodeSignal + int(unix.SIGTERM), Text: cmp.Or(t.Why, "the job was cancelled")}
	case queuestate.Requeue:
		return proto.Killed(cmp.Or(t.Why, "the job was requeued"))
	}
	return proto.Killed(cmp.Or(t.Why, "the job was preempted"))
}

// order has the job follow its task's Want in the background.
func (j *job) order(t queuestate.Task, src *TaskSource) {
	j.mu.Lock()
	defer j.mu.Unlock()
	o := &j.orders
	if o.task = &t; j.orderPending() && !o.obeying && j.why == nil {
		o.obeying = true
		go j.obey(src)
	}
}

// nextOrder returns the task if its Want has yet to be carried out. Otherwise obey ends.
func (j *job) nextOrder(ctx context.Context) *queuestate.Task {
	j.mu.Lock()
	defer j.mu.Unlock()
	o := &j.orders
	if o.obeying = j.orderPending() && ctx.Err() == nil && !closed(j.over); !o.obeying {
		return nil
	}
	if o.task.Want == queuestate.Move { // it may thaw the job, so whatever order follows has work to do
		o.done = queuestate.Move
	}
	return o.task
}

// obey carries out orders until the job is as the queue wants it, or has ended.
func (j *job) obey(src *TaskSource) {
	ctx, release, serving := movable{j}.Hold()
	if !serving { // the next daemon continues
		return
	}
	defer release()
	for t := j.nextOrder(ctx); t != nil; t = j.nextOrder(ctx) {
		switch err := j.carryOut(ctx, t, src); {
		case err == nil:
			j.mu.Lock()
			j.orders.done = t.Want
			j.mu.Unlock()
		case errs.Has(err, errs.Stale), ctx.Err() != nil:
			clock.Sleep(ctx, orderRetry)
		default:
			j.m.cfg.Log.Warn("cannot follow the queue's order for a job", "job", j.l.Job, "order", t.Want, "err", err)
			clock.Sleep(ctx, orderPause)
		}
	}
}

// carryOut makes one attempt at an order. Class Stale: try again soon.
func (j *job) carryOut(ctx context.Context, t *queuestate.Task, src *TaskSource) error {
	j.steering.Lock()
	defer j.steering.Unlock()
	switch started := (movable{j}).Started(); {
	case t.Want == queuestate.Run && j.unwelcome(): // TendGuests thaws it later
		return nil
	case t.Want == queuestate.Run:
		return j.resume()
	case j.move.Status() != "", t.Want == queuestate.Suspend && !started, t.Want == queuestate.Move && (!started || j.unsettled.Load()):
		return errNotNow
	case t.Want == queuestate.Move:
		return j.transfer(ctx, t, src)
	case t.Want == queuestate.Suspend:
		return j.suspend(ctx)
	case !started, t.Want == queuestate.Evict && j.record().Local.Every == 0:
		j.kill(ordered(t))
		return nil
	}
	if err := j.resume(); err != nil {
		return err
	}
	if t.Want == queuestate.Evict {
		return j.evict(ctx, t, src)
	}
	go j.terminate(ordered(t))
	return nil
}

// evict checkpoints the job and ends this incarnation. If the checkpoint fails, only a preemptible job is killed.
func (j *job) evict(ctx context.Context, t *queuestate.Task, src *TaskSource) error {
	end := func() {
		j.mu.Lock()
		wanted := j.orders.task.Want == queuestate.Evict // a checkpoint takes time
		j.mu.Unlock()
		if wanted {
			j.kill(ordered(t))
			select {
			case <-j.task.Done():
			case <-time.After(proto.KillTimeout):
			}
		}
	}
	unsaved := j.m.checkpoints.SaveLast(ctx, movable{j}, end)
	if unsaved == nil || errs.Has(unsaved, errs.Stale) || ctx.Err() != nil {
		return cmp.Or(unsaved, errNotNow) // either it is dead, or its order has changed
	}
	s, err := src.Submission(t.Submission)
	if err != nil {
		return err
	}
	if s.Request.Preemptible {
		end()
		return errNotNow
	}
	why := cutReason(errs.Line(unsaved))
	movable{j}.Update(func(r *jobstate.Job) { r.Local.Unsaved = why })
	return src.Refuse(ctx, queuestate.OpUnsavable, t.Job, why)
}

func (j *job) suspended() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.frozen != nil
}

// suspend freezes the job and stops its clock.
func (j *job) suspend(ctx context.Context) error {
	task, ok := j.task.(driver.Suspendable)
	if !ok {
		return errs.E(errs.NotSupported, "", "", "the job's driver cannot suspend it")
	}
	end := j.move.BeginCheckpoint(ctx) // a dump that begins later finds the job suspended
	if end == nil {
		return ctx.Err()
	}
	defer end()
	if j.suspended() {
		return nil
	}
	if j.move.Busy() || !j.stopClock() {
		return errNotNow
	}
	if err := task.Suspend(); err != nil {
		j.startClock()
		return err
	}
	j.saveChange()
	return nil
}

// resume undoes suspend, if the job is suspended.
func (j *job) resume() error {
	if !j.suspended() {
		return nil
	}
	if j.lease != (noLease{}) && j.leasedUntil() < clock.Now().Add(thawMargin) { // its next incarnation may be running elsewhere
		return errNotNow
	}
	if err := j.task.(driver.Suspendable).Continue(); err != nil {
		return err
	}
	j.startClock()
	j.saveChange()
	return nil
}

// stopClock marks the job as suspended, unless it is being ended.
func (j *job) stopClock() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.why != nil {
		return false
	}
	stopped := clock.Now()
	if j.restart != never && j.leaseEnd != 0 { // a lapse may have frozen it earlier
		stopped = min(stopped, j.leaseEnd)
	}
	if j.frozen = new(suspension); j.timeout != 0 {
		j.frozen.left, j.timeout = max(j.timeout.Sub(stopped), 1), 0
	}
	j.setAlarms()
	return true
}

// startClock undoes stopClock, and delivers the signals that have waited.
func (j *job) startClock() {
	j.mu.Lock()
	s := j.frozen
	if j.frozen = nil; s.left != 0 {
		j.timeout = clock.Now().Add(s.left)
	}
	j.setAlarms()
	j.mu.Unlock()
	for _, sig := range s.held {
		j.task.Signal(jobapi.Tell{Signal: sig}) // it fails only if the job has ended
	}
}

// recoverSuspension restores what an earlier daemon knew of a suspension. That daemon may have died between
// freezing or thawing the job and storing the fact, so the task has the last word.
func (j *job) recoverSuspension(mt *jobdir.Meta, alive bool) {
	if mt.Left != 0 {
		j.timeout = clock.Now().Add(time.Duration(mt.Left))
	}
	if task, ok := j.task.(driver.Suspendable); ok && alive && j.guest() && task.Suspended() && j.stopClock() {
		j.frozen.left, j.frozen.held = cmp.Or(time.Duration(mt.Left), j.frozen.left), mt.Held
		j.orders.done = queuestate.Suspend
	}
}

// deliver signals the job's task, or keeps the signal until a queued job resumes. Other jobs have no order Stop,
// so the kernel keeps their signals, and TendGuests thaws them for a lethal one.
func (j *job) deliver(t jobapi.Tell) error {
	j.mu.Lock()
	s := j.frozen
	if s != nil && !j.queued {
		s.told = s.told || slices.Contains(lethal, unix.Signal(t.Signal))
		s = nil
	}
	if s != nil && !slices.Contains(s.held, t.Signal) {
		s.held = append(s.held, t.Signal)
	}
	j.mu.Unlock()
	if s == nil {
		return j.task.Signal(t)
	}
	j.saveChange()
	return nil
}
