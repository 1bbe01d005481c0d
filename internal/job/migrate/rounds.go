package migrate

import (
	"context"
	"fmt"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/migrate/precopy"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// choose says how the memory moves, and why. limit is the job's memory limit, or 0. can is the target's answer to the proposal.
func choose(asked Method, m memory, free, limit int64, can *toSource) (Method, string) {
	switch {
	case asked == Straight:
	case asked == "" && m.sum < largeJob:
		return Straight, fmt.Sprintf("it has less than %d MiB of memory", largeJob>>20)
	case !m.readable:
		return Straight, "it has protected pages, which this kernel lets only CRIU read"
	case copiesExceed(m.Usage, limit):
		return Straight, "its processes share memory through fork, and would exceed its memory limit after a move by another method"
	case asked == "" && (m.forked() && m.Own <= free || m.Copies > fewCopies && copiesExceed(m.Usage, limit/4*3) && m.images() <= free):
		return Straight, fmt.Sprintf("its processes share memory through fork, and would need %d MiB more after a move by another method", m.Copies>>20)
	case asked == Lazy && !can.Lazy:
		return Straight, "the destination's kernel does not support post-copy"
	case asked == "":
		return PreCopy, fmt.Sprintf("stop-and-copy would freeze it while %d MiB are copied; pre-copy is used from %d MiB", m.sum>>20, largeJob>>20)
	}
	return asked, "this method was requested"
}

// copyAhead sends the memory of a job that still runs. The job changes meanwhile, so the method is chosen again afterwards.
func (d *departure) copyAhead(ctx context.Context, can *toSource) error {
	pages, err := precopy.NewSender(func(u *precopy.Update, contents []byte) error {
		if err := context.Cause(d.rounds); err != nil {
			return err
		}
		d.precopied.Add(int64(len(contents)))
		if err := d.out.t.SendWith(toTarget{Pages: u}, contents); err != nil {
			return TargetError{errs.Wrap(err, "send the job's memory", "")}
		}
		return nil
	})
	if err != nil {
		return err
	}
	d.result.Rounds, err = pages.Converge(ctx, func() (map[int]int, error) {
		here := procinfo.Descendants(d.job.Shim)
		select {
		case <-d.task.Done(): // its shim may have another job by now
			return nil, errExiting
		default:
			return here, nil
		}
	})
	if err != nil {
		return err
	}
	if err := d.remeasure(); err != nil {
		return err
	}
	if err := d.weigh(&d.before.Risks); err != nil {
		return err
	}
	if method, why := choose(d.req.Method, d.memory, freeMemory(), d.j.Record().Local.Limits.Memory, can); method == Straight {
		d.result.Method, d.result.Why = method, why
		return pages.Discard()
	}
	d.pages, d.memory.precopied = pages, precopy.Size(d.before.Here)
	return d.j.Flush(ctx) // the freeze would have to wait for that
}

// sendChanges sends what has changed in the frozen job since copyAhead.
func (d *departure) sendChanges(ctx context.Context) error {
	omitted, err := d.images.Omitted()
	if err != nil {
		return err
	}
	return d.pages.Finish(ctx, d.holds.Here, omitted)
}

// storePages keeps memory that the source has sent.
func (a *arrival) storePages(u *precopy.Update, contents []byte) error {
	if !a.copying {
		a.copying = true
		a.m.Reach(StepCopying)
	}
	return a.store.Apply(u, contents)
}

// makeFromStore is make for images that lack the memory in a.store.
func (a *arrival) makeFromStore(ctx context.Context) error {
	deferred, err := a.images.Defer(a.store.Read)
	if err == nil {
		err = a.checkRoom()
	}
	if err == nil {
		err = a.make(ctx, nil)
	}
	if err != nil {
		return err
	}
	return a.store.Fill(ctx, a.restored, a.inJob, deferred)
}
