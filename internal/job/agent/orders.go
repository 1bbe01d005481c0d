package agent

import (
	"cmp"
	"context"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/consent"
)

const (
	// orderRetry is the pause before an order is tried again for a job that is starting, moving or without a lease.
	orderRetry = 20 * time.Millisecond
	// orderPause is the pause after an order has failed for another reason.
	orderPause = 5 * time.Second
)

// errNotNow says that an order has to wait a moment.
var errNotNow error = errs.E(errs.Stale, "", "", "the job is not ready for the order")

// queueOrders makes a queued job do what the queue wants: run, stay suspended, move or end.
type queueOrders struct {
	j       *job
	refused refusedMove // guarded by j.steering

	// j.mu guards what follows.
	task    *queuestate.Task // as last seen in the cluster state; nil: never
	done    queuestate.Want  // the last order that was carried out
	working bool             // a goroutine works on the difference
}

// lastTask returns the job's task as last seen in the cluster state, or nil. j.mu is held.
func (o *queueOrders) lastTask() *queuestate.Task { return o.task }

// recoverSuspended records, before the job is admitted, that an earlier daemon has suspended it.
func (o *queueOrders) recoverSuspended() { o.done = queuestate.Suspend }

// pending reports whether the task's order has yet to be carried out. An order that failed may have thawed a
// suspended job. j.mu is held.
func (o *queueOrders) pending() bool {
	return o.task.Want != o.done || o.done == queuestate.Move || o.done == queuestate.Suspend && !o.j.suspension.activeLocked()
}

// endingFor returns how a task ends for an order other than Run, Suspend and Move. Without a code, it runs again.
func endingFor(t *queuestate.Task) *proto.Ending {
	switch t.Want {
	case queuestate.Stop:
		return &proto.Ending{State: jobstate.Killed, Code: jobapi.CodeSignal + int(unix.SIGTERM), Text: cmp.Or(t.Why, "the job was cancelled")}
	case queuestate.Requeue:
		return proto.Killed(cmp.Or(t.Why, "the job was requeued"))
	}
	return proto.Killed(cmp.Or(t.Why, "the job was preempted"))
}

// follow has the job follow its task's Want in the background.
func (o *queueOrders) follow(t queuestate.Task, src *TaskSource) {
	j := o.j
	if t.Want == queuestate.Stop || t.Want == queuestate.Requeue { // the order waits for the end of a migration
		j.move.StopCopying(endingFor(&t).Text)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if o.task = &t; o.pending() && !o.working && j.why == nil {
		o.working = true
		go o.carryOutAll(src)
	}
}

// next returns the task if its Want has yet to be carried out. Otherwise carryOutAll ends.
func (o *queueOrders) next(ctx context.Context) *queuestate.Task {
	j := o.j
	j.mu.Lock()
	defer j.mu.Unlock()
	if o.working = o.pending() && ctx.Err() == nil && !closed(j.over); !o.working {
		return nil
	}
	if o.task.Want == queuestate.Move { // it may thaw the job, so whatever order follows has work to do
		o.done = queuestate.Move
	}
	return o.task
}

// carryOutAll carries out orders until the job is as the queue wants it, or has ended.
func (o *queueOrders) carryOutAll(src *TaskSource) {
	j := o.j
	ctx, release, serving := j.hold()
	if !serving { // the next daemon continues
		return
	}
	defer release()
	for t := o.next(ctx); t != nil; t = o.next(ctx) {
		switch err := o.carryOut(ctx, t, src); {
		case err == nil:
			j.mu.Lock()
			o.done = t.Want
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
func (o *queueOrders) carryOut(ctx context.Context, t *queuestate.Task, src *TaskSource) error {
	j := o.j
	j.steering.Lock()
	defer j.steering.Unlock()
	switch started := j.hasStarted(); {
	case t.Want == queuestate.Run && j.borrowing.mustYield(): // YieldToOwner thaws it later
		return nil
	case t.Want == queuestate.Run:
		return j.suspension.resume()
	case j.move.Status() != "", t.Want == queuestate.Suspend && !started, t.Want == queuestate.Move && (!started || j.unsettled.Load()):
		return errNotNow
	case t.Want == queuestate.Move:
		return o.migrate(ctx, t, src)
	case t.Want == queuestate.Suspend:
		return j.suspension.suspend(ctx)
	case !started, t.Want == queuestate.Evict && j.record().Local.Every == 0:
		j.kill(endingFor(t))
		return nil
	}
	if err := j.suspension.resume(); err != nil {
		return err
	}
	if t.Want == queuestate.Evict {
		return o.evict(ctx, t, src)
	}
	go j.terminate(endingFor(t))
	return nil
}

// evict checkpoints the job and ends this incarnation. If the checkpoint fails, only a preemptible job is killed.
func (o *queueOrders) evict(ctx context.Context, t *queuestate.Task, src *TaskSource) error {
	j := o.j
	end := func() {
		j.mu.Lock()
		wanted := o.task.Want == queuestate.Evict // a checkpoint takes time
		j.mu.Unlock()
		if wanted {
			j.kill(endingFor(t))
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

// refusedMove is an order Move that this node has reported as failed.
type refusedMove struct {
	stuck int64     // Task.Stuck of the order; it changes when the cluster state applies the report
	until time.Time // an order that still looks the same by then is a new one
}

// migrate makes one attempt at the order Move, and reports a failure to the queue. The order is never complete on
// this node: either the job leaves, or the queue replaces the order.
func (o *queueOrders) migrate(ctx context.Context, t *queuestate.Task, src *TaskSource) error {
	j := o.j
	if o.refused.stuck == t.Stuck && time.Now().Before(o.refused.until) {
		return errNotNow // the replica is behind
	}
	var err error
	if t.Move.Until != 0 { // the order only keeps room for a migration that somebody else begins
		if j.m.cfg.Clock.Wall().UnixNano() < t.Move.Until {
			return errNotNow
		}
		err = errs.E(errs.Timeout, "", "", "the requested migration has not taken place")
	} else if b := (movable{j}).Batch(); b != nil && b.Immobile != "" {
		err = errs.E(errs.NotSupported, "", "", "%s", b.Immobile)
	} else if why := j.m.moveSettings().WhyNotEvacuate(o.mobility()); why != "" { // whoever orders a move for less has checked more
		err = errs.E(errs.NotSupported, "", "", "%s", why)
	} else if err = j.suspension.resume(); errs.Has(err, errs.Stale) {
		return err
	} else if err == nil {
		// Unasked makes the checks of Hindrance, and repeats those for locks while the job is frozen.
		_, err = j.m.moves.Move(migrate.Request{Job: t.Job, To: t.Move.To, Receipt: t.Move.Receipt, Reason: t.Why, Unasked: true})
	}
	if err == nil || closed(j.over) || ctx.Err() != nil {
		return errNotNow
	}
	why := "it cannot move to node " + t.Move.To.String() + ": " + errs.Line(err)
	o.refused = refusedMove{t.Stuck, time.Now().Add(orderPause)}
	j.m.wg.Add(1) // the caller holds the manager
	go func() {   // the job's next order must not wait for a majority
		defer j.m.wg.Done()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), orderPause)
		defer cancel()
		if err := src.Refuse(ctx, queuestate.OpUnmovable, t.Job, cutReason(why)); err != nil {
			j.m.cfg.Log.Warn("cannot tell the queue that a job has not moved", "job", t.Job, "err", err)
		}
	}()
	return errNotNow
}

// mobility returns what decides whether the job may be moved automatically.
func (o *queueOrders) mobility() consent.Job {
	j := o.j
	j.mu.Lock()
	defer j.mu.Unlock()
	m := consent.Job{Choice: j.rec.Local.Movable, Queued: j.queued, Script: j.l.Batch.IsScript()}
	if o.task != nil {
		m.Partition = o.task.Partition
	}
	return m
}
