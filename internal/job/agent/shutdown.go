package agent

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// These are the steps of an orderly shutdown, in their order. They precede the end of Run, while the node still
// has its mount and its network services.

// RefuseJobs makes this daemon start no more jobs.
func (m *Manager) RefuseJobs() { m.refusing.Store(true) }

func (m *Manager) errShuttingDown() error {
	return errs.E(errs.Busy, "", "", "node %v is shutting down", m.cfg.Self)
}

// StopJobs pauses or kills all jobs except the replicas of services, on which they may depend.
func (m *Manager) StopJobs(why string) {
	var wg sync.WaitGroup
	for _, j := range m.unfinished(false) {
		if r := j.record(); r.Spec.Detached && r.State != jobstate.Waiting {
			wg.Go(j.mount.pauseOrKill)
		} else {
			wg.Go(func() { j.killAndWait(why) })
		}
	}
	wg.Wait()
}

// StopReplicas terminates the replicas of services and the virtual machines, and kills each when its grace period or
// ctx ends. They count as lost whatever their exit status is, so they start again.
func (m *Manager) StopReplicas(ctx context.Context, why string, grace func(*jobstate.Job) time.Duration) {
	var wg sync.WaitGroup
	for _, j := range m.unfinished(true) {
		wg.Go(func() {
			defer context.AfterFunc(ctx, func() { j.kill(m.killed(why)) })()
			j.network.awaitSharers(ctx)
			if r := j.record(); r.State == jobstate.Running {
				j.terminateWithin(m.killed(why), grace(&r))
			}
			j.killAndWait(why)
		})
	}
	wg.Wait()
}

// HasReplicas reports whether StopReplicas has anything to do.
func (m *Manager) HasReplicas() bool { return len(m.unfinished(true)) > 0 }

// unfinished lists either the replicas or the other jobs, including those that wait to start.
func (m *Manager) unfinished(replicas bool) (jobs []*job) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, j := range m.jobs {
		if j.here() && !closed(j.task.Done()) && j.isReplica() == replicas {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

// KillJobs kills every job of this node except the replicas, and returns when their ends are recorded.
func (m *Manager) KillJobs(why string) {
	var wg sync.WaitGroup
	for _, j := range slices.DeleteFunc(m.liveJobs(), (*job).isReplica) {
		wg.Go(func() { j.killAndWait(why) })
	}
	wg.Wait()
}

// YieldJob kills one job that then runs again, because it uses the files of a node that is being drained.
func (m *Manager) YieldJob(id ids.Job, drained ids.Node) {
	if j, _, _ := m.find(id); j != nil && j.restart != never {
		j.kill(m.killed(fmt.Sprintf("it used the files of node %v, which was drained", drained)))
	}
}

// ErrDrained is the refusal of a node that is drained.
func ErrDrained(n ids.Node) error {
	return errs.E(errs.Busy, "", "", "node %v is drained, and takes no jobs until root runs unum undrain %v", n, n)
}

// refuseIfDrained returns why this node does not start a command because it is drained, or nil. Root may
// name it all the same: that is how a machine is looked after. A drain waits for allocations, so their
// steps start too.
func (m *Manager) refuseIfDrained(l *proto.Launch) error {
	if m.cfg.Drained == nil || !m.cfg.Drained() || l.Pinned && l.UID == 0 {
		return nil
	}
	if l.Allocation != 0 && m.cfg.Allocated != nil && m.cfg.Allocated(l.Allocation, l.UID, m.cfg.Self) {
		return nil
	}
	if l.Blind {
		return errs.E(errs.Busy, "", "", "%s; no other node has what the command needs (%s)", errs.Line(ErrDrained(m.cfg.Self)), l.Declined)
	}
	return ErrDrained(m.cfg.Self)
}
