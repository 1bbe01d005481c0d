package migrate

import (
	"cmp"
	"context"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Restored processes start in three steps. After finishProcesses they can still be discarded without a trace.
// From takeOver on they are the only copy of the job that may run, so no timeout kills them. release lets them run.

// resume starts the processes of a checkpoint, which can be restored again after a failure.
func (s *Restore) resume(ctx context.Context) error {
	limited, cancel := criuTime(ctx, criuWork(&s.pack.Holds, 0))
	defer cancel()
	if err := s.finishProcesses(limited); err != nil {
		return err
	}
	if err := s.takeOver(limited); err != nil {
		return err
	}
	return s.release(ctx)
}

// finishProcesses brings CRIU to its last stage, at which its death would release the processes.
func (s *Restore) finishProcesses(ctx context.Context) error {
	if !s.worker.Waits() {
		return criu.ErrDied
	}
	if err := s.worker.Until(ctx, criu.Complete); err != nil {
		s.spent = err == criu.ErrDied // else it has killed them, or holds them until they are
		return err
	}
	s.held = true
	if err := s.restoreWaits(); err != nil { // CRIU has rewound the calls: at worst they take longer
		s.m.cfg.Log.Warn("the timeouts of a restored job restart from the beginning", "job", s.id, "err", err)
	}
	if s.watch != nil {
		s.watch()
	}
	s.m.Reach(StepComplete)
	return nil
}

// living returns those of the processes that are neither dead nor being killed.
func living(pids map[int]int) map[int]int {
	alive := map[int]int{}
	for inner, pid := range pids {
		if stat := procinfo.StatOf(pid); stat.State != 0 && stat.State != 'Z' && stat.State != 'X' && !stat.Killed() {
			alive[inner] = pid
		}
	}
	return alive
}

// discardHeld kills the processes that CRIU holds at its last stage. They have never run if CRIU outlives that.
func (s *Restore) discardHeld() {
	if !s.held || s.spent {
		return
	}
	if s.worker.Waits() { // as their tracer, CRIU keeps their PIDs from being reused
		for _, pid := range s.restored {
			unix.Kill(pid, unix.SIGKILL)
		}
	}
	s.spent = !s.worker.Waits()
}

var errKilledEarly = errs.E(errs.Busy, "", "", "a restored process was killed before it ran, probably for lack of memory")

// takeOver gives the processes the job's locks, network and streams.
func (s *Restore) takeOver(ctx context.Context) error {
	j, p := s.j, s.pack
	if len(living(s.restored)) < len(s.restored) && s.worker.Waits() {
		return errKilledEarly
	}
	s.spent = true
	for s.drop != nil {
		if err := s.drop(ctx); err == nil {
			break
		} else if !temporary(err) || !clock.Sleep(ctx, resolveAgain) {
			return errs.Wrap(err, "take over the job's locks", "")
		}
	}
	lease := j.Resuming(time.Duration(p.Left))
	j.OpenNetwork()
	j.Update(func(r *jobstate.Job) { r.Local.CPUBefore = p.CPU })
	s.task.Restored(s.job.Program, time.Duration(p.CPU))
	return s.task.Resume(s.door, p.Streams, lease, j.Note())
}

// release has CRIU let go of the processes. It kills a CRIU that is too slow, which has the same effect.
func (s *Restore) release(ctx context.Context) error {
	ctx, cancel := criuTime(ctx, criuWork(&s.pack.Holds, 0))
	defer cancel()
	if err := s.worker.Until(ctx, criu.End); errs.Has(err, errs.Timeout) {
		s.m.cfg.Log.Warn("killing CRIU to release a restored job", "job", s.id, "why", err)
		s.worker.Kill()
	} else if err != nil && err != criu.ErrDied {
		return err
	}
	if s.pages != nil {
		return nil
	}
	return s.whole()
}

// becomeOwner takes a claimed job over from its source, up to the release of its processes.
func (a *arrival) becomeOwner(ctx context.Context) error {
	a.door.WaitUntil(ctx)
	fetching := ctx
	if a.pages != nil {
		var stop func() bool
		fetching, stop = a.pages.Guard(ctx)
		defer stop()
	}
	limited, cancel := a.limitWhileReturnable(fetching)
	defer cancel()
	err := a.finishProcesses(limited)
	if err == nil && a.guest.Lapsed() { // the job may have been restarted elsewhere
		err = a.confirmClaim(ctx)
	}
	if err = cmp.Or(err, context.Cause(fetching)); err != nil {
		return err
	}
	return a.takeOver(ctx)
}

// limitWhileReturnable is criuTime, except that the context ends only when the source confirms that it still has its copy.
func (a *arrival) limitWhileReturnable(ctx context.Context) (context.Context, context.CancelFunc) {
	limited, cancel := context.WithCancelCause(ctx)
	late, stop := criuTime(limited, criuWork(&a.pack.Holds, 0))
	if a.offer != nil {
		context.AfterFunc(late, func() {
			for limited.Err() == nil && a.m.hasJob(limited, a.from, a.id) != nil {
				clock.Sleep(limited, claimPoll)
			}
			cancel(context.Cause(late))
		})
	}
	return limited, func() {
		cancel(nil)
		stop()
	}
}

// run releases the processes, and hands the job to the agent. It returns when the job needs nothing more of its
// source, and tells the source each step.
func (a *arrival) run(base, ctx context.Context) {
	var err error
	var slow bool
	released := make(chan struct{})
	go func() {
		defer close(released)
		err = a.release(ctx)
	}()
	select {
	case <-released:
		if err != nil {
			a.fail(base, err)
			return
		}
	case <-time.After(proto.LeaseBeat): // the job's lease is renewed only from now on, and its lapse would stop CRIU too
		slow = true
	}
	a.task.Running()
	a.guest.Run()
	a.m.Reach(StepRuns)
	a.t.Send(toSource{Runs: true})
	var delay time.Duration
	if told := time.Now(); slow {
		<-released
		delay = time.Since(told)
	}
	if err != nil {
		a.j.Kill(proto.KilledOn(a.m.cfg.Self, "it had just moved there, and did not start: "+errs.Line(err)))
	} else {
		err = a.awaitMemory(ctx)
	}
	a.withdrawOffer(ctx)
	if a.j.Handover().SetStatus(""); err != nil {
		a.t.Send(toSource{Refused: proto.Refuse(err), Spent: true})
		return
	}
	a.t.Send(toSource{Whole: true, Delay: delay})
}
