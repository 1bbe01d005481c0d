package agent

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// jobLease is the time until which a job may run. Its policy says where that time comes from, and the job's task
// enforces it. j.mu guards end and thawed.
type jobLease struct {
	leasePolicy
	j      *job
	end    clock.Instant // 0: there is none
	thawed clock.Instant // when it was last renewed after a lapse

	renewing sync.Mutex // held by extend, and taken before j.mu
}

// required reports whether the job needs a lease to run.
func (jl *jobLease) required() bool { return jl.leasePolicy != (noLease{}) }

// until returns the end of the lease.
func (jl *jobLease) until() clock.Instant {
	jl.j.mu.Lock()
	defer jl.j.mu.Unlock()
	return jl.end
}

// set gives a job that does not run yet, or not under this daemon, its first lease.
func (jl *jobLease) set(end clock.Instant) {
	jl.j.mu.Lock()
	defer jl.j.mu.Unlock()
	jl.end = end
}

// advance records a renewal. It never shortens the lease.
func (jl *jobLease) advance(end clock.Instant) {
	jl.j.mu.Lock()
	defer jl.j.mu.Unlock()
	jl.end = max(jl.end, end)
}

// resume sets and returns the lease of a restored job that is about to run. j.mu is held.
func (jl *jobLease) resume() clock.Instant {
	jl.end = jl.resumed(jl.end)
	return jl.end
}

// ranUntil returns the present, or the earlier time at which a lapse has frozen the job. j.mu is held.
func (jl *jobLease) ranUntil() clock.Instant {
	if jl.j.restart != never && jl.end != 0 {
		return min(clock.Now(), jl.end)
	}
	return clock.Now()
}

// lastThaw returns when the lease was last renewed after a lapse. j.mu is held.
func (jl *jobLease) lastThaw() clock.Instant { return jl.thawed }

// term returns how long an attached job lives after its home's last answer. The home has fixed the patience at the
// start, so both sides agree on it whatever happens to the cluster's setting.
func (jl *jobLease) term() time.Duration { return jobapi.Lease(jl.j.l.Patience.Or(0)) }

// extend renews the lease of a restartable job and of its address. That thaws the job if its lease has lapsed at last,
// which is 0 if unknown. The pause does not count against the time limit.
func (jl *jobLease) extend(last, until clock.Instant) bool {
	j := jl.j
	jl.renewing.Lock()
	defer jl.renewing.Unlock()
	until = max(until, last, jl.until()) // an adopted shim polls a file, and may not have read a longer lease there yet
	if err := j.network.current().Renew(until); err != nil {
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
	if last != 0 && last < now {
		j.limit.discountLapse(last, now)
	}
	if jl.end <= now { // the alarms have done nothing meanwhile
		jl.thawed = now
		j.limit.setAlarms()
	}
	jl.end = max(jl.end, until)
	return true
}

// ExtendLeases lets the restartable jobs run until the given time, with or without a daemon. The caller has announced a
// restart, and the cluster state had that announcement before the node's session could expire (package restarts).
func (m *Manager) ExtendLeases(until clock.Instant) {
	for _, j := range m.liveJobs() {
		j.mu.Lock()
		started, last := j.started, j.lease.end
		j.mu.Unlock()
		if started && j.restart != never && clock.Now() < last { // after a lapse the job may have been replaced
			j.lease.extend(last, until)
		}
	}
}

// followSession renews the lease of an arriving task for as long as the node keeps its session. Unlike
// sessionLease.renew it never reports to the cluster state, because that would accept the offer.
func (jl *jobLease) followSession(ctx context.Context, lease clock.Instant) {
	j := jl.j
	for clock.Sleep(ctx, proto.LeaseBeat) {
		until := j.m.cfg.Session()
		if clock.Now() >= lease {
			j.kill(j.m.killed("the node lost its session with the shared file system"))
			return
		}
		if until > lease && j.task.Renew(until) == nil {
			lease = until
			jl.advance(lease)
		}
	}
}

// lapsed reports whether the job may restart elsewhere and has no valid lease.
func (jl *jobLease) lapsed() bool { return jl.j.restart != never && jl.until() <= clock.Now() }

// lapseWhy explains a lapse to users.
func (jl *jobLease) lapseWhy() string {
	return fmt.Sprintf("node %v has lost contact with the cluster", jl.j.m.cfg.Self)
}

func (jl *jobLease) logFreeze(at clock.Instant) {
	j := jl.j
	ago := clock.Now().Sub(at)
	j.m.cfg.Log.Info("job frozen: its lease has lapsed", "job", j.l.Job, "ago", ago)
	j.m.cfg.Events.Record(events.Event{Kind: events.JobFrozen, Jobs: []ids.Job{j.l.Job}, Text: jl.lapseWhy(), Time: j.m.cfg.Clock.Wall().Add(-ago).UnixNano()})
}

func (jl *jobLease) logThaw(after time.Duration) {
	j := jl.j
	j.m.cfg.Log.Info("job thawed", "job", j.l.Job, "after", after)
	j.m.cfg.Events.Record(events.Event{Kind: events.JobThawed, Jobs: []ids.Job{j.l.Job}, Duration: after})
}
