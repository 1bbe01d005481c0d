package agent

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/proto"
)

// sessionLease lets a job run during its node's session with the shared file system, so that another node
// can restart the job once that session has expired (restart.go). At other times the job is frozen.
type sessionLease struct {
	noLease
	j *job
}

func (sessionLease) within(session clock.Instant) clock.Instant { return session }

func (s sessionLease) arriving() (clock.Instant, error) { return s.j.m.cfg.liveSession() }

func (s sessionLease) resumed(lease clock.Instant) clock.Instant {
	if clock.Now() < lease { // it is still the same session
		return max(lease, s.j.m.cfg.Session())
	}
	return lease
}

// adoptionPoll is how often a new daemon looks for its session while the lease of an adopted job is running out.
const adoptionPoll = 100 * time.Millisecond

// renew first asks the cluster state if the job is an earlier daemon's or its lease has lapsed, because the job
// may have been given to another node meanwhile.
func (s sessionLease) renew(ctx context.Context, done <-chan struct{}) {
	j := s.j
	tick := time.NewTicker(proto.LeaseBeat)
	defer tick.Stop()
	mine, last, saved := !j.recovered, j.lease.until(), j.record().Local.Saved
	if task, ok := j.task.(driver.Freezable); ok && j.recovered {
		last = task.InheritedLease()
	}
	steps, stepsDue := uint64(0), time.Now()
	for frozen := false; ; {
		until := j.m.cfg.Session()                                  // read before the cluster state is asked
		if last = max(last, j.lease.until()); clock.Now() >= last { // see ExtendLeases
			if mine = false; !frozen && last != 0 && j.here() {
				frozen = true
				j.lease.logFreeze(last)
			}
		}
		if until > clock.Now() && j.here() {
			if !mine {
				err := j.reporter.reportRunning(ctx)
				if mine = err == nil; errs.Has(err, errs.Stale) {
					j.kill(proto.Killed("the job was declared lost"))
					return
				}
			}
			if mine && until > clock.Now() && j.lease.extend(last, until) {
				if frozen {
					j.lease.logThaw(clock.Now().Sub(last))
				}
				last, frozen = max(last, until), false
			}
		}
		if latest := j.record().Local.Saved; mine && latest != saved {
			saved = latest
			go j.reporter.reportRunning(ctx) // if it fails, the cluster only waits longer for this node than it needs to
		}
		if latest := j.steps.version(); mine && latest != steps && time.Now().After(stepsDue) {
			steps, stepsDue = latest, time.Now().Add(stepsReportEvery)
			go j.reporter.reportRunning(ctx) // if it fails, a later report has the same steps
		}
		var sooner <-chan time.Time
		if !mine && clock.Now() < last {
			sooner = time.After(adoptionPoll)
		}
		select {
		case <-tick.C:
		case <-sooner:
		case <-done:
			return
		case <-ctx.Done():
			return
		}
	}
}
