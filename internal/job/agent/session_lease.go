package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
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

// renew first asks the cluster state if the job is an earlier daemon's or its lease has lapsed, because the job
// may have been given to another node meanwhile.
func (s sessionLease) renew(ctx context.Context, done <-chan struct{}) {
	j := s.j
	tick := time.NewTicker(proto.LeaseBeat)
	defer tick.Stop()
	mine, last, saved := !j.recovered, j.leasedUntil(), j.record().Local.Saved
	if task, ok := j.task.(driver.Freezable); ok && j.recovered {
		last = task.InheritedLease()
	}
	steps, stepsDue := uint64(0), time.Now()
	for frozen := false; ; {
		until := j.m.cfg.Session() // read before the cluster state is asked
		if clock.Now() >= last {
			if mine = false; !frozen && last != 0 && j.here() {
				frozen = true
				j.noteFreeze(last)
			}
		}
		if until > clock.Now() && j.here() {
			if !mine {
				err := j.reportRunning(ctx)
				if mine = err == nil; errs.Has(err, errs.Stale) {
					j.kill(proto.Killed("the job was declared lost"))
					return
				}
			}
			if mine && until > clock.Now() && j.extendLease(last, until) {
				if frozen {
					j.noteThaw(clock.Now().Sub(last))
				}
				last, frozen = until, false
			}
		}
		if latest := j.record().Local.Saved; mine && latest != saved {
			saved = latest
			go j.reportRunning(ctx) // if it fails, the cluster only waits longer for this node than it needs to
		}
		if latest := j.steps.changes.Load(); mine && latest != steps && time.Now().After(stepsDue) {
			steps, stepsDue = latest, time.Now().Add(stepsReportEvery)
			go j.reportRunning(ctx) // if it fails, a later report has the same steps
		}
		select {
		case <-tick.C:
		case <-done:
			return
		case <-ctx.Done():
			return
		}
	}
}

// extendLease thaws the job if its lease has lapsed at last, which is 0 if unknown. The pause does not count
// against its time limit.
func (j *job) extendLease(last, until clock.Instant) bool {
	if err := j.network.Load().Renew(until); err != nil {
		j.m.cfg.Log.Warn("cannot renew the lease of a job's address", "job", j.l.Job, "err", err)
	}
	if err := j.task.Renew(until); err != nil {
		if !errs.Has(err, errs.NotFound) { // otherwise it has just exited
			j.m.cfg.Log.Warn("cannot renew job lease", "job", j.l.Job, "err", err)
		}
		return false
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	now := clock.Now()
	if last != 0 && last < now && last < j.timeout {
		j.timeout = j.timeout.Add(now.Sub(last))
		go j.saveChange()
	}
	if j.leaseEnd <= now { // the alarms have done nothing meanwhile
		j.thawed = now
		j.setAlarms()
	}
	j.leaseEnd = max(j.leaseEnd, until)
	return true
}

// lapsed reports whether the job may restart elsewhere and has no valid lease.
func (j *job) lapsed() bool { return j.restart != never && j.leasedUntil() <= clock.Now() }

// lapseWhy explains a lapse to users.
func (j *job) lapseWhy() string {
	return fmt.Sprintf("node %v has lost contact with the cluster", j.m.cfg.Self)
}

func (j *job) noteFreeze(at clock.Instant) {
	ago := clock.Now().Sub(at)
	j.m.cfg.Log.Info("job frozen: its lease has lapsed", "job", j.l.Job, "ago", ago)
	j.m.cfg.Events.Record(events.Event{Kind: events.JobFrozen, Jobs: []ids.Job{j.l.Job}, Text: j.lapseWhy(), Time: j.m.cfg.Clock.Wall().Add(-ago).UnixNano()})
}

func (j *job) noteThaw(after time.Duration) {
	j.m.cfg.Log.Info("job thawed", "job", j.l.Job, "after", after)
	j.m.cfg.Events.Record(events.Event{Kind: events.JobThawed, Jobs: []ids.Job{j.l.Job}, Duration: after})
}
