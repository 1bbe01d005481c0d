package agent

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// reporter commits to the cluster state that a job runs on this node.
type reporter struct {
	j       *job
	mu      sync.Mutex      // guards offered, and is held during each report
	offered *jobstate.Offer // the standing offer, which a report without it would withdraw
}

// reportRunning records in the cluster state that this incarnation runs here. That precedes the start, so that the
// next incarnation knows which node to fence.
func (rp *reporter) reportRunning(ctx context.Context) error {
	j := rp.j
	rp.mu.Lock()
	defer rp.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, proto.CommitTimeout)
	defer cancel()
	r := j.record()
	if closed(j.over) {
		return errs.E(errs.NotFound, "", "", "job %d has ended or moved", r.ID)
	}
	// Only the first report creates the record. A job that was frozen for long may have ended elsewhere and been pruned.
	first := r.Incarnation == 1 && r.State != jobstate.Running && !j.recovered && !j.queued && r.Local.Replica == nil
	r.State, r.Offer = jobstate.Running, rp.offered
	if r.Spec.Restart && first {
		r.Spec.Again = wire.MustMarshal(j.l)
	}
	if err := j.m.cfg.Registry.Commit(ctx, r); errs.Has(err, errs.Invalid) && !first {
		return errs.E(errs.Stale, "", "", "job %d has ended and is forgotten", r.ID)
	} else if err != nil {
		return err
	}
	j.mu.Lock()
	if !closed(j.over) {
		j.rec.State = jobstate.Running
	}
	j.mu.Unlock()
	return nil
}

// announce records in the cluster state that the job runs here, within one session with the shared file system.
func (rp *reporter) announce(ctx context.Context) error {
	j := rp.j
	var lease clock.Instant
	for clock.Now() >= lease { // the record may have taken its time, and the session be another
		var err error
		if lease, err = j.m.cfg.liveSession(); err != nil {
			return err
		}
		if err := rp.reportRunning(ctx); err != nil {
			return err
		}
	}
	if now := j.m.cfg.Session(); clock.Now() < lease { // it is still the same
		lease = max(lease, now)
	}
	j.lease.set(j.lease.within(lease))
	return nil
}

// announceRetry is the pause before a job's start is reported again.
const announceRetry = 500 * time.Millisecond

// announcePatiently repeats announce during an outage, because a report that timed out may still count as a run. It
// does not if a caller waits for the result, or if a service could start its replica elsewhere.
func (rp *reporter) announcePatiently(ctx context.Context, awaited bool) error {
	j := rp.j
	for end := time.Now().Add(j.patience()); ; {
		err := rp.announce(ctx)
		if !errs.Transient(err) || awaited || j.isReplica() || closed(j.doomed) || time.Now().After(end) || !clock.Sleep(ctx, announceRetry) {
			return err
		}
	}
}

// offer records in the cluster state that the job is offered to another node. An offer to node 0 withdraws that.
func (rp *reporter) offer(ctx context.Context, o jobstate.Offer) error {
	j := rp.j
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if rp.offered = nil; o.To != 0 {
		rp.offered = &o
	}
	ctx, cancel := context.WithTimeout(ctx, proto.CommitTimeout)
	defer cancel()
	r := j.record()
	if r.State != jobstate.Running {
		return errs.E(errs.NotFound, "", "", "the job has ended")
	}
	r.Offer = &o
	return j.m.cfg.Registry.Commit(ctx, r)
}
