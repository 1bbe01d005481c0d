package agent

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// awaitConfirmation reports whether the job may start. One with patience waits for its home's first answer, because
// until then the home may give the command to another node.
func (a *attachment) awaitConfirmation() bool {
	j := a.j
	if j.l.Caller == nil {
		return true
	}
	select {
	case <-a.confirmed:
		return true
	case <-j.doomed:
	case <-time.After(j.lease.term()):
	}
	j.neverBegan(&proto.Ending{Code: jobapi.CodeFailed, Lacks: true, Text: fmt.Sprintf("node %v gave the command up before its start", j.m.cfg.Self)})
	return false
}

// runUntil extends the time for which a bound job may run, and passes it to the task once that has started.
func (a *attachment) runUntil(until clock.Instant) {
	task, ok := a.j.task.(driver.Freezable)
	if !ok || !a.j.bound() {
		return
	}
	a.mu.Lock()
	if until != 0 {
		a.permit = max(a.permit, until, 1)
	}
	until = a.permit
	a.mu.Unlock()
	if until != 0 && closed(a.begun) {
		task.RunUntil(until) // fails only if the job has ended
	}
}

// watchCaller kills a job with patience that nobody waits for any more. It asks only while the home does not renew the lease.
func (a *attachment) watchCaller(ctx context.Context) {
	j, rec := a.j, a.j.record()
	for rec.Local.Caller != nil && clock.Sleep(ctx, proto.LeaseBeat) {
		if j.lease.until().Sub(clock.Now()) > j.lease.term()-2*proto.LeaseBeat {
			continue
		}
		if j.m.callerReplaced(ctx, &rec) {
			j.kill(j.m.killed(fmt.Sprintf("job %d, which started it, was given up", rec.Local.Parent)))
		} else if !j.m.callerGaveUp(ctx, &rec) {
			continue
		}
		a.obey(proto.ToNode{Done: true})
		return
	}
}

// callerReplaced reports whether the caller belongs to a restartable job that the cluster has given up. The next
// incarnation will start its own commands.
func (m *Manager) callerReplaced(ctx context.Context, r *jobstate.Job) bool {
	was := r.Local.Caller.Incarnation
	if was == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, proto.RecordTimeout)
	defer cancel()
	now, err := m.cfg.Registry.Get(ctx, r.Local.Parent)
	return err == nil && (now.Incarnation > was || now.Incarnation == was && now.State.Finished())
}

func (m *Manager) callerGaveUp(ctx context.Context, r *jobstate.Job) (yes bool) {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	_, err := m.cfg.RPC.Call(ctx, r.Home, proto.MethodAbandoned, proto.AbandonedReq{Job: r.ID, UID: r.Spec.UID, Caller: *r.Local.Caller}, nil, &yes)
	return err == nil && yes
}

// strays are the shims of earlier daemons that may still bring an attached job. Without any, as after a reboot, a home
// need not wait for a job that this node does not know.
type strays struct {
	mu    sync.Mutex
	born  map[int]uint64 // by PID; nil before findStrays
	since clock.Instant
}

// findStrays must follow the recovery of detached jobs, and precede the start of new shims.
func (m *Manager) findStrays() {
	born := process.Shims(process.ShimSocket, m.cfg.Socket)
	m.mu.Lock()
	for _, j := range m.jobs {
		delete(born, j.task.PID())
	}
	m.mu.Unlock()
	m.strays.mu.Lock()
	defer m.strays.mu.Unlock()
	m.strays.born, m.strays.since = born, clock.Awake()
}

func (s *strays) adopted(pid int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.born, pid)
}

// none reports whether all have been adopted or have ended. Those in another mount namespace are not found, and get
// proto.LeaseTerm.
func (s *strays) none() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for pid, born := range s.born {
		if stat := procinfo.StatOf(pid); stat.Born == born && stat.State != 'Z' {
			return false
		}
		delete(s.born, pid)
	}
	return s.born != nil && clock.Awake().Sub(s.since) > proto.LeaseTerm
}
